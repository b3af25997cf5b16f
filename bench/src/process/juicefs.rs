// SPDX-License-Identifier: Apache-2.0
//! Runs JuiceFS as a reference FUSE client, with its metadata in Redis and its cache on local disk.

use std::{fs, path::Path, process::Command, time::Duration};

use anyhow::{Result, ensure};
use tempfile::TempDir;

use super::{
    child::Server,
    larder::{Store, is_mounted, isolate},
    wait::free_address,
};

/// The name of the volume, and of the directory that holds its blocks.
pub const VOLUME: &str = "juicefs";
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// The kernel and the client cache metadata for an hour, as on an immutable mount of Larder.
pub const READ_ONLY: [&str; 5] = [
    "--read-only",
    "--attr-cache=3600",
    "--entry-cache=3600",
    "--dir-entry-cache=3600",
    "--open-cache=3600",
];

/// A copy of files in JuiceFS's own format. Its Redis is stopped on drop.
#[derive(Debug)]
pub struct Volume {
    url: String,
    _redis: Server,
    _folder: TempDir,
}

/// Returns whether JuiceFS and Redis are on the `PATH`.
#[must_use]
pub fn is_installed() -> bool {
    ["juicefs", "redis-server"].iter().all(|it| Command::new(it).arg("--version").output().is_ok())
}

impl Volume {
    /// Copies `files`. The blocks are written below that directory, and read from `bucket`, which
    /// must serve it.
    pub fn import(files: &Path, store: &Store, bucket: &str, folder: TempDir) -> Result<Self> {
        let volume = Self::start_redis(folder)?;
        let source = format!("{}/", files.display());
        let url = &volume.url;
        let run = |arguments: &[&str]| volume.run(store, arguments);
        run(&["format", "--storage=file", "--bucket", &source, url, VOLUME])?;
        run(&["sync", &format!("--exclude=/{VOLUME}/"), &source, &format!("jfs://{VOLUME}/")])?;
        run(&["config", "--force", "--storage=s3", &bucket_option(store, bucket), url])?;
        Ok(volume)
    }

    /// Creates an empty volume, whose blocks are in the directory `name` of `bucket`.
    pub fn create(store: &Store, bucket: &str, name: &str, folder: TempDir) -> Result<Self> {
        let volume = Self::start_redis(folder)?;
        let bucket = bucket_option(store, bucket);
        volume.run(store, &["format", "--storage=s3", &bucket, &volume.url, name])?;
        Ok(volume)
    }

    fn run(&self, store: &Store, arguments: &[&str]) -> Result<()> {
        let done = juicefs(store).args(arguments).env(VOLUME, &self.url).output()?;
        ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        Ok(())
    }

    fn start_redis(folder: TempDir) -> Result<Self> {
        let address = free_address()?;
        let mut command = Command::new("redis-server");
        command.args(["--bind", "127.0.0.1", "--save", "", "--port", &address.port().to_string()]);
        let mut redis = Server::start("redis", &mut command, folder.path())?;
        redis.wait_listening(address, START_TIMEOUT)?;
        Ok(Self { url: format!("redis://{address}/0"), _redis: redis, _folder: folder })
    }

    /// Mounts the volume at `folder/JuiceFS`. Its cache and log are created in `folder`.
    pub fn mount(&self, store: &Store, folder: &Path, options: &[&str]) -> Result<Server> {
        let mut command = juicefs(store);
        let mount = folder.join("JuiceFS");
        fs::create_dir_all(&mount)?;
        // Without a supervisor, the process that is started does the work.
        command.env("JFS_SUPERVISOR", "test");
        command.args(["mount", "--no-usage-report", "--metrics=127.0.0.1:0"]);
        command.args(options).arg("--cache-dir").arg(folder.join("cache"));
        let mut server = Server::start("juicefs", command.arg(&self.url).arg(&mount), folder)?;
        server.wait(START_TIMEOUT, || is_mounted(&mount).then_some(()))?;
        Ok(server)
    }
}

fn bucket_option(store: &Store, bucket: &str) -> String {
    format!("--bucket=http://{}/{bucket}", store.address)
}

fn juicefs(store: &Store) -> Command {
    let mut command = Command::new("juicefs");
    isolate(command.arg("--no-agent"), Some(store));
    command
}
