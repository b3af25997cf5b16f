// SPDX-License-Identifier: Apache-2.0
//! A day's work on the mounts of `far_mounts`: the tasks of `bench/tasks.toml`, one after another
//! in the same tree. No task waits for the uploads of the one before it.

use std::{env, fs, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use comfy_table::{Table, presets};
use larder_core::Clock;
use serde::Deserialize;

use super::{
    BUCKET,
    far_mounts::{FarMounts, JUICEFS_WRITE_BACK, LOCAL_DISK, RCLONE, Role, Side, run, shell},
};
use crate::{
    measure::{
        plan::{PAST_FRESHNESS, Plan},
        python::CLIENTS,
        remote_store::DISTANT,
    },
    process::larder::isolate,
    report::row::{Bound, Row},
};

/// With write-back, a task may take this many times as long as on the faster rival.
const TASK_GOAL: f64 = 2.0;
/// The goal for the geometric mean of the ratios to JuiceFS.
const MEAN_GOAL: f64 = 0.5;

/// The content of `tasks.toml`, which explains the fields.
#[derive(Deserialize)]
struct Day {
    inputs: String,
    #[serde(rename = "task")]
    tasks: Vec<Task>,
}

#[derive(Deserialize)]
struct Task {
    name: String,
    script: String,
    kind: Option<TaskKind>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum TaskKind {
    AfterAMinute,
    S3,
    Exempt,
}

/// One task on one side.
struct Outcome {
    seconds: f64,
    /// The requests that the store got meanwhile, whichever task has caused them.
    requests: u64,
    output: String,
}

/// The outcomes of a side, in the order of the tasks. `None` is a task that it can't run.
struct Column<'a> {
    side: &'a Side,
    outcomes: Vec<Option<Outcome>>,
    /// The time since its last task has ended.
    idle: Clock,
}

/// Runs the benchmark, and prints the table of all sides.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    CLIENTS.ensure_installed()?;
    let day: Day = toml::from_str(include_str!("../../../tasks.toml"))?;
    let scratch = plan.scratch_folder()?;
    let inputs = scratch.path();
    run(&mut user_shell(&day.inputs, inputs, inputs)?)?;
    let mounts = FarMounts::start(plan, inputs)?;
    let mut columns = mounts.sides.iter().map(Column::new).collect::<Result<Vec<_>>>()?;
    // While one side waits for its minute to pass, the others work.
    for tasks in day.tasks.chunk_by(|_, next| next.kind != Some(TaskKind::AfterAMinute)) {
        columns.iter_mut().try_for_each(|column| column.run(tasks, inputs))?;
    }
    let results = Results { tasks: &day.tasks, columns };
    println!("{}\n", results.table());
    results.check_outputs()?;
    Ok(results.rows())
}

/// Returns a shell that has the Python clients, and none of the user's own configuration.
fn user_shell(script: &str, directory: &Path, inputs: &Path) -> Result<Command> {
    let clients = std::path::absolute(CLIENTS.interpreter)?.with_file_name("");
    let mut shell = shell(script, directory);
    shell.env("PATH", format!("{}:{}", clients.display(), env::var("PATH")?));
    shell.env("INPUTS", inputs).env("HOME", inputs).env_remove("PYTHONDONTWRITEBYTECODE");
    for role in ["AUTHOR", "COMMITTER"] {
        shell.env(format!("GIT_{role}_NAME"), "bench");
        shell.env(format!("GIT_{role}_EMAIL"), "bench@localhost");
    }
    Ok(shell)
}

impl<'a> Column<'a> {
    fn new(side: &'a Side) -> Result<Self> {
        fs::create_dir(side.root.join("day"))?;
        side.wait_until_quiet()?;
        side.proxy.set_pace(&DISTANT)?;
        Ok(Self { side, outcomes: Vec::new(), idle: Clock::system() })
    }

    fn run(&mut self, tasks: &[Task], inputs: &Path) -> Result<()> {
        let name = &self.side.name;
        eprintln!("  {name}");
        for task in tasks {
            while task.kind == Some(TaskKind::AfterAMinute) && self.idle.elapsed() < PAST_FRESHNESS
            {
                std::thread::park_timeout(PAST_FRESHNESS.saturating_sub(self.idle.elapsed()));
            }
            let outcome = match task.run(self.side, inputs) {
                Err(error) if self.side.role == Role::Peer && name != LOCAL_DISK => {
                    eprintln!("  {name}: {error:#}");
                    None
                }
                outcome => outcome.with_context(|| name.clone())?,
            };
            self.outcomes.push(outcome);
        }
        self.idle = Clock::system();
        // Its uploads must not slow the next side down.
        self.side.wait_until_quiet().map(drop)
    }

    fn seconds(&self, task: usize) -> Option<f64> {
        self.outcomes[task].as_ref().map(|it| it.seconds)
    }
}

impl Task {
    fn run(&self, side: &Side, inputs: &Path) -> Result<Option<Outcome>> {
        let mut shell = user_shell(&self.script, &side.root.join("day"), inputs)?;
        if self.kind == Some(TaskKind::S3) {
            let Some(s3) = &side.s3 else { return Ok(None) };
            isolate(shell.env("S3", format!("s3://{BUCKET}/objects")), Some(s3));
        }
        let before = side.proxy.traffic()?.requests;
        let clock = Clock::system();
        let output = run(&mut shell)?;
        let seconds = clock.elapsed().as_secs_f64();
        Ok(Some(Outcome { seconds, requests: side.proxy.traffic()?.requests - before, output }))
    }
}

struct Results<'a> {
    tasks: &'a [Task],
    columns: Vec<Column<'a>>,
}

impl Results<'_> {
    fn column(&self, name: &str) -> Option<&Column<'_>> {
        self.columns.iter().find(|it| it.side.name == name)
    }

    /// Returns the sides that have goals.
    fn with_write_back(&self) -> impl Iterator<Item = &Column<'_>> {
        self.columns.iter().filter(|it| matches!(it.side.role, Role::Own(it) if it.has_write_back))
    }

    /// Returns the seconds of the faster rival, or of the store for an S3 client.
    fn rival_seconds(&self, task: usize) -> Option<f64> {
        let rivals = match self.tasks[task].kind {
            Some(TaskKind::S3) => &[LOCAL_DISK][..],
            Some(TaskKind::Exempt) => &[],
            Some(TaskKind::AfterAMinute) | None => &[RCLONE, JUICEFS_WRITE_BACK],
        };
        rivals.iter().filter_map(|name| self.column(name)?.seconds(task)).reduce(f64::min)
    }

    /// Fails if a task has printed something else on Larder than on the local disk.
    fn check_outputs(&self) -> Result<()> {
        let local = self.column(LOCAL_DISK).context("the local disk is missing")?;
        for column in self.columns.iter().filter(|it| it.side.role != Role::Peer) {
            for (at, task) in self.tasks.iter().enumerate() {
                let [found, expected] =
                    [column, local].map(|it| it.outcomes[at].as_ref().map(|it| &it.output));
                let side = &column.side.name;
                ensure!(found == expected, "{side}: {}: {found:?}, not {expected:?}", task.name);
            }
        }
        Ok(())
    }

    /// Returns the seconds and requests of all sides, with the worst ratio first.
    fn table(&self) -> Table {
        let ratio = |task| {
            let own = self.with_write_back().filter_map(|it| it.seconds(task)).reduce(f64::max)?;
            Some(own / self.rival_seconds(task)?)
        };
        let mut order = Vec::from_iter((0..self.tasks.len()).map(|task| (task, ratio(task))));
        order.sort_by(|(_, one), (_, other)| other.unwrap_or(0.0).total_cmp(&one.unwrap_or(0.0)));
        let names = self.columns.iter().map(|it| it.side.name.as_str());
        let mut table = Table::new();
        table.load_style(presets::ASCII_MARKDOWN);
        table.set_header(["task", "ratio"].into_iter().chain(names));
        for (task, ratio) in order {
            let cells = self.columns.iter().map(|column| match &column.outcomes[task] {
                Some(Outcome { seconds, requests: 0, .. }) => format!("{seconds:.2}"),
                Some(Outcome { seconds, requests, .. }) => format!("{seconds:.2} ({requests})"),
                None => "–".into(),
            });
            let ratio = ratio.map(|it| format!("{it:.1}")).unwrap_or_default();
            table.add_row([self.tasks[task].name.clone(), ratio].into_iter().chain(cells));
        }
        table
    }

    fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for own in self.with_write_back() {
            let row = |figure, value, goal| Row {
                bench: "tasks",
                case: own.side.name.clone(),
                figure,
                larder: vec![value],
                goal: Some(goal),
                ..Row::default()
            };
            let with_goal = (0..self.tasks.len())
                .filter_map(|task| Some((task, own.seconds(task)?, self.rival_seconds(task)?)));
            let slow = with_goal.clone().filter(|(_, own, rival)| *own > TASK_GOAL * rival).count();
            rows.push(row("tasks over twice the faster rival", slow as f64, Bound::AtMost(0.0)));
            let juicefs = |task| self.column(JUICEFS_WRITE_BACK)?.seconds(task);
            let logarithms = Vec::from_iter(
                with_goal.filter_map(|(task, own, _)| Some((own / juicefs(task)?).ln())),
            );
            if !logarithms.is_empty() {
                let mean = (logarithms.iter().sum::<f64>() / logarithms.len() as f64).exp();
                rows.push(row("geometric mean / JuiceFS", mean, Bound::AtMost(MEAN_GOAL)));
            }
        }
        rows
    }
}
