// SPDX-License-Identifier: Apache-2.0
//! `store-proxy`: runs the store proxy as a process. Prints one JSON line with its addresses once
//! it is listening, and runs until SIGTERM or SIGINT.

use std::{io::Write, net::SocketAddr, path::PathBuf, time::Duration};

use anyhow::Result;
use clap::Parser;
use http::Uri;
use larder_bench::{
    proxy::{
        control::Throttle,
        server::{Settings, StoreProxy},
    },
    quantity::{parse_duration, parse_rate},
};
use tokio::signal::unix::{SignalKind, signal};

/// A proxy between Larder and a store that counts and delays requests and injects faults.
#[derive(Debug, Parser)]
#[command(name = "store-proxy")]
struct Arguments {
    /// Address that Larder connects to; port 0 picks a free port.
    #[arg(long, default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// Address of the control API for statistics and fault rules; port 0 picks a free port.
    #[arg(long, default_value = "127.0.0.1:0")]
    control: SocketAddr,
    /// URL of the store, for example http://127.0.0.1:9000.
    #[arg(long)]
    origin: Uri,
    /// Delay added to each request, for example 20ms.
    #[arg(long, value_parser = parse_duration)]
    delay: Option<Duration>,
    /// Bandwidth limit across all connections, for example 2Gbit or 250MB.
    #[arg(long, value_parser = parse_rate)]
    rate: Option<u64>,
    /// Append one JSON line per request to this file.
    #[arg(long)]
    log: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let proxy = StoreProxy::start(Settings {
        listen: arguments.listen,
        control: arguments.control,
        origin: arguments.origin,
        pace: Throttle {
            delay_ms: arguments.delay.map(|delay| delay.as_secs_f64() * 1e3),
            bytes_per_s: arguments.rate,
        },
        log: arguments.log,
    })
    .await?;
    let addresses = serde_json::json!({
        "listen": proxy.listen.to_string(),
        "control": proxy.control.to_string(),
    });
    // A signal that arrives while its handler is being installed can get lost.
    let mut terminated = signal(SignalKind::terminate())?;
    let mut interrupted = signal(SignalKind::interrupt())?;
    let mut stdout = std::io::stdout();
    writeln!(stdout, "{addresses}")?;
    stdout.flush()?;
    tokio::select! {
        () = proxy.run() => {}
        _ = terminated.recv() => {}
        _ = interrupted.recv() => {}
    }
    Ok(())
}
