// SPDX-License-Identifier: Apache-2.0
//! Runs Larder as a user would, with `larder up`.

use std::{
    env, fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use larder_control::job::LoadProgress;
use rustix::process::{Pid, Signal, kill_process};

use super::{child::Server, wait::free_address};
use crate::load::{
    connection::Connection,
    signing::{REGION, S3Credentials, Signer},
};

/// Timeout for Larder to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// An S3-compatible backing store.
#[derive(Debug, Clone)]
pub struct Store {
    /// The store's address.
    pub address: SocketAddr,
    /// Credentials that the store accepts.
    pub keys: S3Credentials,
}

/// Settings for starting a Larder.
#[derive(Debug, Clone)]
pub struct Settings<'a> {
    /// Path of the `larder` binary.
    pub program: &'a Path,
    /// Directory for its state, cache and log.
    pub folder: PathBuf,
    /// The name and URI of its only mount.
    pub mount: (&'a str, String),
    /// The store that an `s3://` mount reads from.
    pub store: Option<Store>,
    /// The FUSE mount point, if any.
    pub fuse: Option<PathBuf>,
    /// The memory cgroup to run in, if any.
    pub memory_group: Option<PathBuf>,
}

/// Optional launch settings: the host address, cache size and extra arguments.
#[derive(Debug, Clone)]
pub struct LaunchOptions {
    /// The IP address to listen on.
    pub address: IpAddr,
    /// The address of the HTTP endpoint, if it must be known before the start.
    pub http: Option<SocketAddr>,
    /// A command prefix for starting the process, such as `ip netns exec NAME`.
    pub launcher: Vec<String>,
    /// A command prefix that leaves the process on this network.
    pub wrapper: Vec<String>,
    /// The cache capacity.
    pub cache: &'static str,
    /// Extra arguments for `larder up`.
    pub arguments: Vec<String>,
    /// Whether a node of a cluster gets a FUSE mount.
    pub has_fuse: bool,
}

impl Default for LaunchOptions {
    fn default() -> Self {
        let address = Ipv4Addr::LOCALHOST.into();
        Self {
            address,
            http: None,
            launcher: Vec::new(),
            wrapper: Vec::new(),
            cache: "64GiB",
            arguments: Vec::new(),
            has_fuse: false,
        }
    }
}

impl LaunchOptions {
    /// Returns the default options, with `mount` writable.
    #[must_use]
    pub fn writable(mount: &str) -> Self {
        Self { arguments: vec![format!("--writable={mount}")], ..Self::default() }
    }

    /// Returns a listen address: a free loopback port, or the default port in a separate network
    /// namespace.
    fn listen_address(&self, default_port: u16) -> Result<SocketAddr> {
        match self.launcher.is_empty() {
            true => free_address(),
            false => Ok(SocketAddr::new(self.address, default_port)),
        }
    }
}

/// A running Larder, stopped on drop.
#[derive(Debug)]
pub struct Larder {
    /// The process.
    pub server: Server,
    /// Signs requests for its S3 front end, using its own credentials.
    pub s3: Signer,
    http: SocketAddr,
    fuse: Option<PathBuf>,
    program: PathBuf,
    state: PathBuf,
    /// The command that started it.
    command: Command,
}

impl Larder {
    /// Starts Larder and waits until it is ready.
    pub fn start(settings: &Settings<'_>) -> Result<Self> {
        Self::start_with(settings, &LaunchOptions::default())
    }

    /// Starts Larder with the given launch options and waits until it is ready.
    pub fn start_with(settings: &Settings<'_>, options: &LaunchOptions) -> Result<Self> {
        if !settings.program.is_file() {
            bail!(
                "no larder binary at {}; build it with `cargo build --release -p larder` or pass \
                 --larder",
                settings.program.display()
            );
        }
        let state = settings.folder.join("state");
        let cache = settings.folder.join("cache");
        fs::create_dir_all(&state)?;
        fs::create_dir_all(&cache)?;
        let s3 = options.listen_address(9710)?;
        let http = options.http.map_or_else(|| options.listen_address(9711), Ok)?;
        let mut command = match &[&options.launcher[..], &options.wrapper].concat()[..] {
            [] => command_in(settings.memory_group.as_deref(), settings.program),
            [first, rest @ ..] => {
                let mut command = Command::new(first);
                command.args(rest).arg(settings.program);
                command
            }
        };
        isolate(&mut command, settings.store.as_ref());
        let (mount_name, mount_uri) = &settings.mount;
        command
            .arg("up")
            .args(["--state".as_ref(), state.as_os_str()])
            .args(["--cache", &format!("{}:{}", cache.display(), options.cache)])
            .args(["--mount", &format!("{mount_name}={mount_uri}")])
            .args(["--s3", &s3.to_string(), "--http", &http.to_string()])
            .args(&options.arguments);
        if let Some(folder) = &settings.fuse {
            fs::create_dir_all(folder)?;
            command.args(["--fuse".as_ref(), folder.as_os_str()]);
        }
        let mut server = Server::start("larder", &mut command, &settings.folder)?;
        server.wait(READY_TIMEOUT, || ready(http))?;
        server.wait_listening(s3, READY_TIMEOUT)?;
        if let Some(folder) = &settings.fuse {
            server.wait(READY_TIMEOUT, || is_mounted(folder).then_some(()))?;
        }
        let keys = S3Credentials::from_file(&state.join("credentials"))?;
        let s3 = Signer { address: s3, keys };
        let program = settings.program.to_path_buf();
        let fuse = settings.fuse.clone();
        Ok(Self { server, s3, http, fuse, program, state, command })
    }

    /// Kills the server, runs the same command again, and waits until it is ready.
    pub fn crash_and_start(&mut self) -> Result<()> {
        self.server.kill_and_start(&mut self.command)?;
        self.server.wait(READY_TIMEOUT, || ready(self.http))
    }

    /// Kills the server and the keeper of its mount, as the loss of the machine would.
    pub fn kill(&self) -> Result<()> {
        self.server.signal(Signal::KILL)?;
        let keeper = fs::read_to_string(self.state.join("keeper.lock"))?.trim().parse()?;
        Ok(kill_process(Pid::from_raw(keeper).context("invalid process id")?, Signal::KILL)?)
    }

    /// Runs `larder load` to completion and returns its final progress.
    ///
    /// Fails unless everything was loaded and cached.
    pub fn load(&self, path: &str) -> Result<LoadProgress> {
        self.load_with(path, &[])
    }

    /// Runs `larder load` like [`Self::load`], with further options.
    pub fn load_with(&self, path: &str, options: &[&str]) -> Result<LoadProgress> {
        let mut command = Command::new(&self.program);
        command.args(["--json", "load", path, "--state"]).arg(&self.state).args(options);
        let done = command.output()?;
        let stdout = String::from_utf8_lossy(&done.stdout);
        let last = stdout.lines().last().map(serde_json::from_str::<LoadProgress>);
        match last {
            Some(Ok(last)) if done.status.success() && last.done && last.bytes_not_kept == 0 => {
                Ok(last)
            }
            _ => bail!("failed to load {path}: {}", String::from_utf8_lossy(&done.stderr)),
        }
    }

    /// Runs `larder free --recursive`, which drops all pages and metadata under `path`.
    pub fn free(&self, path: &str) -> Result<()> {
        let mut command = Command::new(&self.program);
        command.args(["--json", "free", path, "--recursive", "--state"]).arg(&self.state);
        let done = command.output()?;
        if !done.status.success() {
            bail!("failed to free {path}: {}", String::from_utf8_lossy(&done.stderr));
        }
        Ok(())
    }

    /// Returns a CLI command that targets this instance.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.arg("--state").arg(&self.state);
        command
    }

    /// Returns its FUSE mount point, if it has one.
    #[must_use]
    pub fn mount_point(&self) -> Option<&Path> {
        self.fuse.as_deref()
    }

    /// Returns the number of reachable peers.
    pub fn peer_count(&self) -> Result<usize> {
        Ok(self.nodes()?.iter().filter(|node| node["state"] == "ok").count())
    }

    /// Returns what `larder status` says about each node.
    pub fn nodes(&self) -> Result<Vec<serde_json::Value>> {
        let done = self.command().args(["--json", "status"]).output()?;
        let status: serde_json::Value = serde_json::from_slice(&done.stdout)?;
        let nodes = status.pointer("/workers/0/nodes").and_then(serde_json::Value::as_array);
        Ok(nodes.cloned().unwrap_or_default())
    }

    /// Requests the statistics of the whole cluster, as the dashboard does.
    pub fn overview(&self) -> Result<()> {
        let S3Credentials { access, secret } = &self.s3.keys;
        let mut curl = Command::new("curl");
        curl.args(["-sf", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:larder"]);
        curl.args(["--user", &format!("{access}:{secret}")]);
        if !curl.arg(format!("http://{}/api/v1/overview", self.http)).output()?.status.success() {
            bail!("failed to get the overview");
        }
        Ok(())
    }

    /// Returns the value of a metric, given its name and labels as printed, or `None` if it has no
    /// sample yet.
    pub fn metric(&self, name: &str) -> Result<Option<f64>> {
        let request = format!("GET /metrics HTTP/1.1\r\nHost: {}\r\n\r\n", self.http);
        let mut page = Vec::new();
        let sink = |part: &[u8]| page.extend_from_slice(part);
        let reply = Connection::open(self.http)?.exchange(request.as_bytes(), sink)?;
        if reply.status != 200 {
            bail!("larder's /metrics returned status {}", reply.status);
        }
        let page = String::from_utf8_lossy(&page);
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.map(str::parse).transpose()?)
    }
}

impl Drop for Larder {
    /// Unmounts if necessary: a mount that outlives its process hangs any program that accesses it.
    fn drop(&mut self) {
        let Some(folder) = self.fuse.take() else { return };
        if let Err(error) = self.server.stop() {
            eprintln!("failed to stop larder: {error:#}");
        }
        if is_mounted(&folder) {
            eprintln!("larder left {} mounted; unmounting it", folder.display());
            // Best effort; the message above names the mount point.
            let _ = Command::new("fusermount3").args(["-u", "-z"]).arg(&folder).status();
        }
    }
}

/// Builds a command that joins `group` before executing `program`, because Larder reads its memory
/// limit at startup.
fn command_in(group: Option<&Path>, program: &Path) -> Command {
    let Some(group) = group else { return Command::new(program) };
    let mut command = Command::new("sh");
    command.args(["-c", "echo $$ > \"$0\" && exec \"$@\""]);
    command.arg(group.join("cgroup.procs")).arg(program);
    command
}

/// Removes the user's AWS credentials, endpoints and profiles from the environment, and configures
/// only the benchmark's store.
pub fn isolate(command: &mut Command, store: Option<&Store>) {
    for (name, _) in env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("AWS_")) {
            command.env_remove(name);
        }
    }
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    if let Some(store) = store {
        command
            .env("AWS_ENDPOINT_URL", format!("http://{}", store.address))
            .env("AWS_ACCESS_KEY_ID", &store.keys.access)
            .env("AWS_SECRET_ACCESS_KEY", &store.keys.secret)
            .env("AWS_REGION", REGION);
    }
}

fn ready(http: SocketAddr) -> Option<()> {
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {http}\r\n\r\n");
    let reply = Connection::open(http).ok()?.exchange(request.as_bytes(), |_| {}).ok()?;
    (reply.status == 200).then_some(())
}

/// Returns whether `folder` is in the mount table. Without a mount, reads would silently go to the
/// underlying directory.
pub(crate) fn is_mounted(folder: &Path) -> bool {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let folder = folder.to_string_lossy();
    table.lines().any(|line| line.split(' ').nth(4) == Some(&*folder))
}
