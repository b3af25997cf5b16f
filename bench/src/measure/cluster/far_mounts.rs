// SPDX-License-Identifier: Apache-2.0
//! Writable mounts of a MinIO that is 20 ms away: Larder on a lone node and on a node of two, with
//! and without write-back, and its references. Larder's caches are full. Each mount has a proxy of
//! its own, which counts its requests.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use larder_core::Clock;

use super::{BUCKET, small_writes::start_nodes};
use crate::{
    measure::plan::Plan,
    process::{
        bindfs,
        child::Server,
        juicefs::{self, Volume},
        larder::{Larder, LaunchOptions, Store, isolate},
        minio::Minio,
        rclone,
        store_proxy::StoreProxy,
    },
};

pub(super) const LOCAL_DISK: &str = "local disk";
pub(super) const RCLONE: &str = "rclone";
pub(super) const JUICEFS_WRITE_BACK: &str = "JuiceFS --writeback";

const RCLONE_OPTIONS: [&str; 4] =
    ["--vfs-cache-mode=full", "--vfs-write-back=1s", "--transfers=32", "--links"];
/// A mount has no uploads left once the store has had no request for this long.
const QUIET_TIME: Duration = Duration::from_millis(1_500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The size of each cache, and a script that writes more than that for each of two nodes.
const CACHE: &str = "600MiB";
const FILL: &str = "for it in $(seq 20); do head -c 64M /dev/zero >$it; done; sync .";
/// The words of `--part` that select Larder's setups.
const SETUP_WORDS: [&str; 4] = ["write-through", "write-back", "lone", "two"];

/// How Larder runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Setup {
    nodes: usize,
    pub(super) has_write_back: bool,
}

/// What serves a side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// The build that is measured.
    Own(Setup),
    /// A build of `--baseline`.
    Baseline(Setup),
    /// Another file system.
    Peer,
}

/// A writable directory.
pub(super) struct Side {
    pub(super) name: String,
    pub(super) root: PathBuf,
    pub(super) role: Role,
    /// The endpoint for S3 clients. The side of the local disk has that of the store itself.
    pub(super) s3: Option<Store>,
    pub(super) proxy: StoreProxy,
}

/// The mounts that are compared, and their processes in the order in which they must stop.
pub(super) struct FarMounts {
    nodes: Vec<Larder>,
    mounts: Vec<Server>,
    volumes: Vec<Volume>,
    pub(super) sides: Vec<Side>,
    minio: Minio,
    folder: PathBuf,
}

/// The directory of a new side, and its route to the store.
struct Place {
    home: PathBuf,
    proxy: StoreProxy,
    store: Store,
}

impl fmt::Display for Setup {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = if self.nodes == 1 { "a lone node" } else { "a node of two" };
        write!(formatter, "{nodes}{}", if self.has_write_back { " with write-back" } else { "" })
    }
}

impl Setup {
    /// Returns the setups that `--part` selects.
    fn selected(plan: &Plan) -> impl Iterator<Item = Self> {
        let all = [false, true].map(|it| [1, 2].map(|nodes| Self { nodes, has_write_back: it }));
        all.into_iter().flatten().filter(|it| {
            let own = [SETUP_WORDS[usize::from(it.has_write_back)], SETUP_WORDS[1 + it.nodes]];
            part_words(plan).all(|word| own.contains(&word) || !SETUP_WORDS.contains(&word))
        })
    }
}

impl FarMounts {
    /// Starts the store and all sides in `folder`. The store has no delay yet.
    pub(super) fn start(plan: &Plan, folder: &Path) -> Result<Self> {
        let mut all = Self {
            nodes: Vec::new(),
            mounts: Vec::new(),
            volumes: Vec::new(),
            sides: Vec::new(),
            minio: Minio::start(&folder.join("store"), BUCKET)?,
            folder: folder.to_owned(),
        };
        for setup in Setup::selected(plan) {
            all.start_larder(plan, setup.to_string(), Role::Own(setup), setup)?;
            for (name, program) in plan.builds().skip(1) {
                let plan = Plan { larder: program.into(), ..plan.clone() };
                all.start_larder(&plan, format!("{name}, {setup}"), Role::Baseline(setup), setup)?;
            }
        }
        all.start_peers(plan)?;
        Ok(all)
    }

    fn new_place(&self) -> Result<Place> {
        let home = self.folder.join(format!("side-{}", self.sides.len()));
        fs::create_dir_all(&home)?;
        let proxy = StoreProxy::start(self.minio.s3.address, &home)?;
        let store = Store { address: proxy.listen, keys: self.minio.s3.keys.clone() };
        Ok(Place { home, proxy, store })
    }

    fn start_larder(&mut self, plan: &Plan, name: String, role: Role, setup: Setup) -> Result<()> {
        let Place { home, proxy, store } = self.new_place()?;
        let uri = format!("s3://{BUCKET}/larder-{}", self.sides.len());
        let mut options = LaunchOptions { cache: CACHE, ..LaunchOptions::writable(BUCKET) };
        options.arguments.extend(setup.has_write_back.then(|| format!("--write-back={BUCKET}")));
        let nodes = start_nodes(plan, &home, &uri, &store, setup.nodes, options)?;
        let root = nodes[0].mount_point().context("the node has no mount")?.join(BUCKET);
        let s3 = Some(Store { address: nodes[0].s3.address, keys: nodes[0].s3.keys.clone() });
        self.nodes.extend(nodes);
        run(&mut shell(FILL, &root))?;
        self.sides.push(Side { name, root, role, s3, proxy });
        Ok(())
    }

    fn start_peers(&mut self, plan: &Plan) -> Result<()> {
        let Place { home, proxy, store } = self.new_place()?;
        self.add_peer(LOCAL_DISK, home.join("disk"), Some(store), proxy)?;
        let Place { home, proxy, .. } = self.new_place()?;
        self.mounts.push(bindfs::mount(&home)?);
        self.add_peer("bindfs", home.join("bindfs"), None, proxy)?;
        let Place { home, proxy, store } = self.new_place()?;
        self.mounts.push(rclone::mount(&store, BUCKET, &home, &RCLONE_OPTIONS)?);
        self.add_peer(RCLONE, home.join("rclone/rclone"), None, proxy)?;
        if !juicefs::is_installed() {
            return Ok(());
        }
        for (name, options) in [("JuiceFS", &[][..]), (JUICEFS_WRITE_BACK, &["--writeback"])] {
            let Place { home, proxy, store } = self.new_place()?;
            let own_name = format!("{}-{}", juicefs::VOLUME, self.sides.len());
            let volume = Volume::create(&store, BUCKET, &own_name, plan.scratch_folder()?)?;
            self.mounts.push(volume.mount(&store, &home, options)?);
            self.volumes.push(volume);
            self.add_peer(name, home.join("JuiceFS"), None, proxy)?;
        }
        Ok(())
    }

    fn add_peer(
        &mut self,
        name: &str,
        root: PathBuf,
        s3: Option<Store>,
        proxy: StoreProxy,
    ) -> Result<()> {
        fs::create_dir_all(&root)?;
        self.sides.push(Side { name: name.into(), root, role: Role::Peer, s3, proxy });
        Ok(())
    }
}

impl Side {
    /// Waits until the side has no requests left, and returns for how long it has still had some.
    pub(super) fn wait_until_quiet(&self) -> Result<Duration> {
        let clock = Clock::system();
        let mut requests = self.proxy.traffic()?.requests;
        let mut busy_until = Duration::ZERO;
        while clock.elapsed() < busy_until + QUIET_TIME {
            std::thread::park_timeout(POLL_INTERVAL);
            let traffic = self.proxy.traffic()?;
            if traffic.requests > requests || traffic.in_flight > 0 {
                requests = traffic.requests;
                busy_until = clock.elapsed();
            }
        }
        Ok(busy_until)
    }
}

/// Returns whether `name` has each word of `--part` that does not select a setup.
pub(super) fn is_selected(plan: &Plan, name: &str) -> bool {
    part_words(plan).all(|word| SETUP_WORDS.contains(&word) || name.contains(word))
}

fn part_words(plan: &Plan) -> impl Iterator<Item = &str> {
    plan.part.iter().flat_map(|it| it.split(','))
}

/// Returns a command that runs `script` in `directory`, and stops at its first error.
pub(super) fn shell(script: &str, directory: &Path) -> Command {
    let mut shell = Command::new("bash");
    isolate(shell.args(["-eo", "pipefail", "-c", script]).current_dir(directory), None);
    shell
}

/// Runs a command of [`shell`], and returns its output.
pub(super) fn run(shell: &mut Command) -> Result<String> {
    let done = shell.output()?;
    let script = shell.get_args().last().unwrap_or_default().display();
    ensure!(done.status.success(), "`{script}` failed: {}", String::from_utf8_lossy(&done.stderr));
    Ok(String::from_utf8(done.stdout)?)
}
