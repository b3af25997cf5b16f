// SPDX-License-Identifier: Apache-2.0
//! Runs nginx as the baseline: a single process that either serves static files with sendfile or
//! acts as a reverse proxy.

use std::{fs, net::SocketAddr, path::Path, process::Command, time::Duration};

use anyhow::{Context, Result};

use super::{child::Server, wait::free_address};

/// Debian's install path, which is not on the PATH of ordinary users.
const BINARY: &str = "/usr/sbin/nginx";

/// A running nginx, stopped on drop.
#[derive(Debug)]
pub struct Nginx {
    /// The process.
    pub server: Server,
    /// The listen address.
    pub address: SocketAddr,
}

impl Nginx {
    /// Starts nginx serving the files under `root`, with its working files in `folder`.
    pub fn start(root: &Path, folder: &Path) -> Result<Self> {
        Self::run(folder, "", &format!("root {};", root.display()))
    }

    /// Starts nginx as a streaming reverse proxy for `to`, with keep-alive and without caching or
    /// disk buffers. The Host header is forwarded unchanged, because signatures cover it.
    pub fn reverse_proxy(to: SocketAddr, folder: &Path) -> Result<Self> {
        let upstream = format!("upstream store {{ server {to}; keepalive 64; }}");
        let location = "location / { proxy_pass http://store; proxy_http_version 1.1; \
             proxy_set_header Connection \"\"; proxy_set_header Host $http_host; \
             proxy_buffering off; proxy_cache off; }";
        Self::run(folder, &upstream, location)
    }

    fn run(folder: &Path, http_block: &str, server_block: &str) -> Result<Self> {
        let address = free_address()?;
        let config = folder.join("nginx.conf");
        fs::write(&config, configuration(folder, address, http_block, server_block))?;
        let mut command = Command::new(BINARY);
        command.arg("-p").arg(folder).arg("-c").arg(&config);
        let mut server = Server::start("nginx", &mut command, folder)
            .context("the reference needs nginx: apt-get install nginx-light")?;
        server.wait_listening(address, Duration::from_secs(10))?;
        Ok(Self { server, address })
    }
}

/// Builds the configuration. Master and worker share one process, so that its CPU time is easy to
/// measure.
fn configuration(
    folder: &Path,
    address: SocketAddr,
    http_block: &str,
    server_block: &str,
) -> String {
    let folder = folder.display();
    format!(
        "daemon off; master_process off; worker_processes 1; user root;\n\
         pid {folder}/nginx.pid; error_log {folder}/nginx-error.log;\n\
         events {{ worker_connections 4096; }}\n\
         http {{\n\
           access_log off; sendfile on; tcp_nopush on; tcp_nodelay on;\n\
           keepalive_requests 1000000000; keepalive_timeout 1h;\n\
           default_type application/octet-stream;\n\
           client_body_temp_path {folder}/t1; proxy_temp_path {folder}/t2;\n\
           fastcgi_temp_path {folder}/t3; uwsgi_temp_path {folder}/t4;\n\
           scgi_temp_path {folder}/t5;\n\
           {http_block}\n\
           server {{ listen {address}; {server_block} }}\n\
         }}\n"
    )
}
