// SPDX-License-Identifier: Apache-2.0
//! Programs that write on the mount while MinIO is 20 ms away, on a lone node and on a node of
//! a cluster, with and without write-back. Larder's caches are full. The references are other
//! builds, rclone, JuiceFS, and bindfs on the local disk.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use larder_core::Clock;

use super::{BUCKET, small_writes::start_nodes};
use crate::{
    measure::{plan::Plan, remote_store::DISTANT},
    process::{
        bindfs,
        child::Server,
        juicefs::{self, Volume},
        larder::{Larder, LaunchOptions, Store},
        minio::Minio,
        rclone,
        store_proxy::StoreProxy,
    },
    report::row::Row,
};

const RCLONE_OPTIONS: [&str; 3] =
    ["--vfs-cache-mode=full", "--vfs-write-back=1s", "--transfers=32"];
/// A mount has no uploads left once the store has had no request for this long.
const QUIET_TIME: Duration = Duration::from_millis(1_500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The size of each cache, and a script that writes more than that for each of two nodes.
const CACHE: &str = "600MiB";
const FILL: &str = "for it in $(seq 20); do head -c 64M /dev/zero >$it; done; sync .";
/// The part that leaves out the sides of Larder that write through.
const ONLY_WRITE_BACK: &str = "write-back";

/// Makes an archive and a repository of 500 files in 56 directories, which is the shape of pip.
const INPUTS: &str = "
    for file in $(seq 0 499); do
        directory=tree/$((file % 5))/$((file % 50))
        mkdir -p $directory && seq $file $((file * 9)) >$directory/$file.py
    done
    find tree -exec touch -d 2020-01-01 {} + && tar cf tree.tar tree && cd tree
    git init -q && git add .
    git -c user.name=bench -c user.email=bench@localhost commit -qm all";

/// Each runs in a directory of its own.
const PROGRAMS: [Program; 6] = [
    Program { name: "tar x of 500 files", setup: "", script: UNPACK },
    Program {
        name: "git clone of them",
        setup: "",
        script: r#"git clone -q "file://$INPUTS/tree""#,
    },
    Program {
        name: "200 files written and renamed",
        setup: "",
        script: "for it in $(seq 200); do echo $it >$it.tmp; mv $it.tmp $it; done",
    },
    Program { name: "rm -r of 500 files", setup: UNPACK, script: "rm -r tree" },
    Program {
        name: "ten lines appended to 64 MiB",
        setup: "head -c 64M /dev/urandom >log",
        script: "for it in $(seq 10); do echo $it >>log; done",
    },
    Program {
        name: "512 MiB written and renamed",
        setup: "",
        script: "dd if=/dev/zero of=tmp bs=1M count=512 status=none; mv tmp model",
    },
];
const UNPACK: &str = r#"tar xf "$INPUTS/tree.tar""#;

#[derive(Debug, Clone, Copy)]
struct Program {
    name: &'static str,
    /// Runs first, untimed and without the store's delay.
    setup: &'static str,
    script: &'static str,
}

/// How Larder runs on one side.
#[derive(Debug, Clone, Copy)]
struct Setup {
    nodes: usize,
    has_write_back: bool,
}

/// What one run of a program has taken.
#[derive(Debug, Clone, Copy)]
struct Cost {
    /// The seconds until the program ends.
    seconds: f64,
    /// The further seconds until the store has answered the last request.
    lag: f64,
    requests: f64,
}

/// A writable directory on a mount.
struct Side {
    name: String,
    root: PathBuf,
    /// Whether it belongs to the build that is measured.
    is_own: bool,
}

/// The processes behind the sides, in the order in which they must stop.
#[derive(Default)]
struct Processes {
    nodes: Vec<Larder>,
    mounts: Vec<Server>,
    volumes: Vec<Volume>,
}

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let scratch = plan.scratch_folder()?;
    let folder = scratch.path();
    run_script(INPUTS, folder, folder)?;
    let minio = Minio::start(&folder.join("store"), BUCKET)?;
    let proxy = StoreProxy::start(minio.s3.address, folder)?;
    let store = Store { address: proxy.listen, keys: minio.s3.keys.clone() };
    let mut processes = Processes::default();
    let mut sides = processes.start_builds(plan, folder, &store)?;
    sides.extend(processes.start_peers(plan, folder, &store)?);
    let word = plan.part.as_deref().filter(|it| *it != ONLY_WRITE_BACK).unwrap_or_default();
    let mut rows = Vec::new();
    for program in PROGRAMS.iter().filter(|it| it.name.contains(word)) {
        let costs = plan.take_turns(&sides, |side, round| {
            program.run(&side.root.join(format!("{}-{round}", program.name)), folder, &proxy)
        })?;
        rows.extend(program.rows(&sides, &costs));
    }
    Ok(rows)
}

impl Processes {
    fn start_builds(&mut self, plan: &Plan, folder: &Path, store: &Store) -> Result<Vec<Side>> {
        let lone = Setup { nodes: 1, has_write_back: false };
        let own = [
            ("a lone node", lone),
            ("a node of two", Setup { nodes: 2, ..lone }),
            ("a lone node with write-back", Setup { nodes: 1, has_write_back: true }),
            ("a node of two with write-back", Setup { nodes: 2, has_write_back: true }),
        ];
        let mut sides = Vec::new();
        for (name, setup) in own {
            if setup.has_write_back || plan.part.as_deref() != Some(ONLY_WRITE_BACK) {
                let root = self.start_larder(plan, folder, store, setup)?;
                sides.push(Side { name: name.into(), root, is_own: true });
            }
        }
        for (name, program) in plan.builds().skip(1) {
            let plan = Plan { larder: program.into(), ..plan.clone() };
            let root = self.start_larder(&plan, folder, store, lone)?;
            sides.push(Side { name, root, is_own: false });
        }
        Ok(sides)
    }

    /// Returns the writable directory on the mount of the first node.
    fn start_larder(
        &mut self,
        plan: &Plan,
        folder: &Path,
        store: &Store,
        setup: Setup,
    ) -> Result<PathBuf> {
        let place = format!("larder-{}", self.nodes.len());
        let uri = format!("s3://{BUCKET}/{place}");
        let mut options = LaunchOptions { cache: CACHE, ..LaunchOptions::writable(BUCKET) };
        options.arguments.extend(setup.has_write_back.then(|| format!("--write-back={BUCKET}")));
        let nodes = start_nodes(plan, &folder.join(place), &uri, store, setup.nodes, options)?;
        let root = nodes[0].mount_point().context("the node has no mount")?.join(BUCKET);
        self.nodes.extend(nodes);
        run_script(FILL, &root, folder)?;
        Ok(root)
    }

    fn start_peers(&mut self, plan: &Plan, folder: &Path, store: &Store) -> Result<Vec<Side>> {
        self.mounts.push(rclone::mount(store, BUCKET, folder, &RCLONE_OPTIONS)?);
        self.mounts.push(bindfs::mount(folder)?);
        let side = |name: &str| Side { name: name.into(), root: folder.join(name), is_own: false };
        let mut sides = vec![side("rclone"), side("bindfs")];
        if !juicefs::is_installed() {
            return Ok(sides);
        }
        let volume = Volume::create(store, BUCKET, plan.scratch_folder()?)?;
        for (name, options) in [("JuiceFS", &[][..]), ("JuiceFS --writeback", &["--writeback"])] {
            let home = folder.join(name);
            self.mounts.push(volume.mount(store, &home, options)?);
            sides.push(Side { root: home.join("JuiceFS").join(name), ..side(name) });
        }
        self.volumes.push(volume);
        Ok(sides)
    }
}

impl Program {
    /// Runs the program in the new `directory`.
    fn run(&self, directory: &Path, inputs: &Path, proxy: &StoreProxy) -> Result<Cost> {
        proxy.set_pace(&Default::default())?;
        fs::create_dir_all(directory)?;
        run_script(self.setup, directory, inputs)?;
        wait_until_quiet(proxy)?;
        proxy.set_pace(&DISTANT)?;
        proxy.reset()?;
        let clock = Clock::system();
        run_script(self.script, directory, inputs)?;
        let seconds = clock.elapsed().as_secs_f64();
        let lag = wait_until_quiet(proxy)?.as_secs_f64();
        Ok(Cost { seconds, lag, requests: proxy.traffic()?.requests as f64 })
    }

    /// Compares the time of each own side with that of each reference, and reports its other costs.
    fn rows(&self, sides: &[Side], costs: &[Vec<Cost>]) -> Vec<Row> {
        let figures = |costs: &[Cost], figure: fn(&Cost) -> f64| costs.iter().map(figure).collect();
        let mut rows = Vec::new();
        for (own, own_costs) in sides.iter().zip(costs).filter(|(side, _)| side.is_own) {
            let row = |figure, larder| Row {
                bench: "far-writes",
                case: format!("{}: {}", own.name, self.name),
                figure,
                larder,
                reference: Vec::new(),
                bound: None,
                goal: None,
                ..Row::default()
            };
            for (other, other_costs) in sides.iter().zip(costs).filter(|(side, _)| !side.is_own) {
                let mut row = row("s", figures(own_costs, |it| it.seconds));
                row.case += &format!(", against {}", other.name);
                row.reference = figures(other_costs, |it| it.seconds);
                rows.push(row);
            }
            rows.push(row("s more until stored", figures(own_costs, |it| it.lag)));
            rows.push(row("requests", figures(own_costs, |it| it.requests)));
        }
        rows
    }
}

fn run_script(script: &str, directory: &Path, inputs: &Path) -> Result<()> {
    let mut shell = Command::new("sh");
    let done = shell.args(["-ec", script]).current_dir(directory).env("INPUTS", inputs).output()?;
    ensure!(done.status.success(), "`{script}` failed: {}", String::from_utf8_lossy(&done.stderr));
    Ok(())
}

/// Returns for how long the store has still had requests.
fn wait_until_quiet(proxy: &StoreProxy) -> Result<Duration> {
    let clock = Clock::system();
    let mut requests = proxy.traffic()?.requests;
    let mut busy_until = Duration::ZERO;
    while clock.elapsed() < busy_until + QUIET_TIME {
        std::thread::park_timeout(POLL_INTERVAL);
        let traffic = proxy.traffic()?;
        if traffic.requests > requests || traffic.in_flight > 0 {
            requests = traffic.requests;
            busy_until = clock.elapsed();
        }
    }
    Ok(busy_until)
}
