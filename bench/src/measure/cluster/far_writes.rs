// SPDX-License-Identifier: Apache-2.0
//! Programs that write on the mounts of `far_mounts`. Each starts on a mount that has no uploads
//! left.

use std::{fs, path::Path};

use anyhow::Result;
use larder_core::Clock;

use super::far_mounts::{FarMounts, LOCAL_DISK, Role, Side, is_selected, run, shell};
use crate::{
    measure::{
        plan::Plan,
        remote_store::{DISTANT, LOOPBACK},
    },
    report::row::Row,
};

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

/// What one run of a program has taken.
#[derive(Debug, Clone, Copy)]
struct Cost {
    /// The seconds until the program ends.
    seconds: f64,
    /// The further seconds until the store has answered the last request.
    lag: f64,
    requests: f64,
}

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let scratch = plan.scratch_folder()?;
    let folder = scratch.path();
    run(&mut shell(INPUTS, folder))?;
    let mounts = FarMounts::start(plan, folder)?;
    let sides = Vec::from_iter(mounts.sides.iter().filter(|it| it.name != LOCAL_DISK));
    let mut rows = Vec::new();
    for program in PROGRAMS.iter().filter(|it| is_selected(plan, it.name)) {
        let costs = plan.take_turns(&sides, |side, round| program.run(side, round, folder))?;
        rows.extend(program.rows(&sides, &costs));
    }
    Ok(rows)
}

impl Program {
    /// Runs the program in a new directory, and then removes its large files.
    fn run(&self, side: &Side, round: usize, inputs: &Path) -> Result<Cost> {
        let directory = side.root.join(format!("{}-{round}", self.name));
        let run_script = |script| run(shell(script, &directory).env("INPUTS", inputs));
        fs::create_dir_all(&directory)?;
        run_script(self.setup)?;
        side.wait_until_quiet()?;
        side.proxy.set_pace(&DISTANT)?;
        side.proxy.reset()?;
        let clock = Clock::system();
        run_script(self.script)?;
        let seconds = clock.elapsed().as_secs_f64();
        let lag = side.wait_until_quiet()?.as_secs_f64();
        let requests = side.proxy.traffic()?.requests as f64;
        side.proxy.set_pace(&LOOPBACK)?;
        run_script("rm -f log model")?;
        Ok(Cost { seconds, lag, requests })
    }

    /// Compares the time of each own side with that of each reference, and reports its other costs.
    fn rows(&self, sides: &[&Side], costs: &[Vec<Cost>]) -> Vec<Row> {
        let figures = |costs: &[Cost], figure: fn(&Cost) -> f64| costs.iter().map(figure).collect();
        let mut rows = Vec::new();
        for (own, own_costs) in sides.iter().zip(costs) {
            let Role::Own(setup) = own.role else { continue };
            let row = |figure, larder| Row {
                bench: "far-writes",
                case: format!("{}: {}", own.name, self.name),
                figure,
                larder,
                ..Row::default()
            };
            let references = [Role::Baseline(setup), Role::Peer];
            for (other, other_costs) in sides.iter().zip(costs) {
                if references.contains(&other.role) {
                    let mut row = row("s", figures(own_costs, |it| it.seconds));
                    row.case += &format!(", against {}", other.name);
                    row.reference = figures(other_costs, |it| it.seconds);
                    rows.push(row);
                }
            }
            rows.push(row("s more until stored", figures(own_costs, |it| it.lag)));
            rows.push(row("requests", figures(own_costs, |it| it.requests)));
        }
        rows
    }
}
