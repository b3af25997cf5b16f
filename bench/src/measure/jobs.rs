// SPDX-License-Identifier: Apache-2.0
//! Compares `larder sync` with rclone and s5cmd, between two real stores with 20 ms of latency.
//!
//! s5cmd supports only one endpoint, so it downloads everything and uploads it again. Each copy is
//! verified against the source and removed. Two nodes on one machine compete for cores with each
//! other and with the stores, so the test of work sharing limits each node to a few concurrent
//! requests.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use larder_core::Clock;

use super::{
    data::FileSet,
    plan::{Effort, Plan},
};
use crate::{
    process::{
        cpu::{cpu_seconds, cpu_seconds_of_children},
        gateway::Gateway,
        larder::{Larder, LaunchOptions, Settings, Store, isolate},
        store_proxy::StoreProxy,
        wait::{free_address, wait_for},
    },
    proxy::control::Throttle,
    report::row::{Bound, Row},
};

const BUCKET: &str = "bench";
const SMALL: FileSet = FileSet { size: 100 << 10, count: 10_000 };
/// Concurrent requests per node: the default, and a limit low enough for two cores to serve two
/// nodes.
const USUAL: u32 = 128;
const FEW: u32 = 6;

/// The tool that performs the copy.
#[derive(Clone, Copy)]
enum CopyTool<'a> {
    Larder(&'a [Larder]),
    Rclone,
    S5cmd,
}

/// The source and destination stores.
struct Setup {
    stores: [(StoreProxy, Gateway); 2],
    folder: PathBuf,
}

/// What one tool has taken in each round.
#[derive(Clone, Default)]
struct Samples {
    /// Files per second.
    rates: Vec<f64>,
    /// Seconds of CPU time.
    cpu: Vec<f64>,
}

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let setup = Setup::start(folder.path())?;
    let large =
        FileSet { size: if plan.effort == Effort::Full { 1 << 30 } else { 128 << 20 }, count: 8 };
    let mut rows = Vec::new();
    let node = setup.nodes(plan, 1, USUAL)?;
    for set in [SMALL, large] {
        setup.fill(set)?;
        let tools = [CopyTool::Larder(&node), CopyTool::Rclone, CopyTool::S5cmd];
        let results = setup.rounds(set, &tools, 3)?;
        for (name, theirs) in ["rclone", "s5cmd"].into_iter().zip(&results[1..]) {
            let case = format!("{} of {}, vs {name}", set.count, set.name());
            let ours = &results[0];
            rows.push(row(&case, "files / s", [&ours.rates, &theirs.rates], Bound::AtLeast(1.0)));
            rows.push(row(&case, "CPU s", [&ours.cpu, &theirs.cpu], Bound::AtMost(0.5)));
        }
    }
    let two = setup.nodes(plan, 2, FEW)?;
    let one = setup.nodes(plan, 1, FEW)?;
    let results = setup.rounds(SMALL, &[CopyTool::Larder(&two), CopyTool::Larder(&one)], 1)?;
    let case = format!("two nodes vs one, {FEW} requests each");
    rows.push(row(&case, "files / s", [&results[0].rates, &results[1].rates], Bound::AtLeast(1.9)));
    Ok(rows)
}

fn row(case: &str, figure: &'static str, sides: [&Vec<f64>; 2], goal: Bound) -> Row {
    let [larder, reference] = sides.map(Vec::clone);
    let case = case.to_owned();
    Row {
        bench: "jobs",
        case,
        figure,
        larder,
        reference,
        bound: None,
        goal: Some(goal),
        ..Row::default()
    }
}

impl Setup {
    fn start(folder: &Path) -> Result<Self> {
        let store = |name| {
            let gateway = Gateway::start(&folder.join(name))?;
            fs::create_dir(gateway.bucket(BUCKET))?;
            let proxy = StoreProxy::start(gateway.address, &folder.join(name))?;
            proxy.set_pace(&Throttle { delay_ms: Some(20.0), bytes_per_s: Some(0) })?;
            anyhow::Ok((proxy, gateway))
        };
        Ok(Self { stores: [store("old")?, store("new")?], folder: folder.to_owned() })
    }

    fn store(&self, side: usize) -> Store {
        Store { address: self.stores[side].0.listen, keys: Gateway::keys() }
    }

    /// Uploads the files through S3, so that they have ETags.
    fn fill(&self, set: FileSet) -> Result<()> {
        let files = self.folder.join("files");
        set.write(&files)?;
        self.s5cmd(0, &format!("{}/", files.display()), &format!("s3://{BUCKET}/"))?;
        Ok(fs::remove_dir_all(files)?)
    }

    fn nodes(&self, plan: &Plan, count: usize, requests: u32) -> Result<Vec<Larder>> {
        let mut nodes = Vec::new();
        let first = free_address()?;
        for number in 0..count {
            let listen = if number == 0 { first } else { free_address()? };
            let mut config = format!("cluster = {{ listen = '{listen}', join = ['{first}'] }}\n");
            for (side, name) in ["old", "new"].into_iter().enumerate() {
                config += &format!(
                    "[[mount]]\nname = '{name}'\nuri = 's3://{BUCKET}'\nendpoint = 'http://{}'\n\
                     shared = true\nwritable = true\nmax_concurrent_requests = {requests}\n",
                    self.store(side).address
                );
            }
            let folder = self.folder.join(format!("node-{}", listen.port()));
            let file = folder.with_extension("toml");
            fs::write(&file, config)?;
            let mount = ("old", format!("s3://{BUCKET}"));
            let store = Some(self.store(0));
            let settings = Settings {
                program: &plan.larder,
                folder,
                mount,
                store,
                fuse: None,
                memory_group: None,
            };
            let arguments = vec!["--config".to_owned(), file.display().to_string()];
            nodes.push(Larder::start_with(
                &settings,
                &LaunchOptions { arguments, ..LaunchOptions::default() },
            )?);
        }
        let have_joined = || Ok((nodes[0].peer_count()? + 1 == count).then_some(()));
        wait_for("cluster formation", Duration::from_secs(20), have_joined)?;
        Ok(nodes)
    }

    /// Returns the files per second and CPU seconds of each tool in each round.
    fn rounds(&self, set: FileSet, tools: &[CopyTool<'_>], rounds: usize) -> Result<Vec<Samples>> {
        let mut results = vec![Samples::default(); tools.len()];
        let clock = Clock::system();
        let [old, new] = [0, 1].map(|side| self.stores[side].1.bucket(BUCKET).join(set.name()));
        for turn in 0..rounds * tools.len() {
            let at = (turn + turn / tools.len()) % tools.len();
            let nodes = if let CopyTool::Larder(nodes) = tools[at] { nodes } else { &[] };
            let cpu = || -> Result<f64> {
                let own = nodes.iter().map(|node| cpu_seconds(node.server.pid()));
                own.chain([cpu_seconds_of_children()]).sum()
            };
            rustix::fs::sync();
            let began = clock.elapsed();
            let before = cpu()?;
            self.copy(tools[at], set)?;
            results[at].rates.push(set.count as f64 / (clock.elapsed() - began).as_secs_f64());
            results[at].cpu.push(cpu()? - before);
            run(Command::new("diff").arg("-rq").args([&old, &new]))?;
            run(Command::new("rm").arg("-rf").args([&new, &self.folder.join("between")]))?;
        }
        Ok(results)
    }

    fn copy(&self, tool: CopyTool<'_>, set: FileSet) -> Result<()> {
        let name = set.name();
        match tool {
            CopyTool::Larder(nodes) => run(nodes[0].command().args([
                "sync",
                &format!("/old/{name}"),
                &format!("/new/{name}"),
            ])),
            CopyTool::S5cmd => {
                let between = format!("{}/between/", self.folder.display());
                self.s5cmd(0, &format!("s3://{BUCKET}/{name}/*"), &between)?;
                self.s5cmd(1, &between, &format!("s3://{BUCKET}/{name}/"))
            }
            CopyTool::Rclone => {
                let remote = |side| {
                    let address = self.store(side).address;
                    format!(
                        ":s3,provider=Other,env_auth,endpoint='http://{address}':{BUCKET}/{name}"
                    )
                };
                // Skip every optional request, and use the concurrency that rclone's manual
                // recommends.
                let options = "copy --config= --transfers=200 --checkers=200 --checksum \
                    --fast-list --s3-no-head --s3-no-check-bucket --use-server-modtime \
                    --s3-chunk-size=16M --s3-use-unsigned-payload=true --s3-disable-checksum";
                let mut command = Command::new("rclone");
                isolate(&mut command, Some(&self.store(0)));
                run(command.args(options.split(' ')).args([remote(0), remote(1)]))
            }
        }
    }

    fn s5cmd(&self, side: usize, from: &str, to: &str) -> Result<()> {
        let mut command = Command::new("s5cmd");
        let store = self.store(side);
        isolate(&mut command, Some(&store));
        let endpoint = format!("--endpoint-url=http://{}", store.address);
        run(command.args([&endpoint, "--log=error", "--numworkers=256", "cp", from, to]))
    }
}

fn run(command: &mut Command) -> Result<()> {
    let program = command.get_program().display().to_string();
    let done = command.output().with_context(|| format!("{program} is not on the PATH"))?;
    let output = String::from_utf8_lossy(&[done.stderr, done.stdout].concat()).into_owned();
    ensure!(done.status.success(), "{program}: {output:.2000}");
    Ok(())
}
