// SPDX-License-Identifier: Apache-2.0
//! The options that only `larder load` has, most of them for Iceberg and Delta tables.

use clap::{Arg, Args};
use larder_control::job::TableOptions;
use larder_settings::HumanDuration;

const TABLES: &str = "Tables";

/// Arguments of `load`.
#[derive(Debug, Args)]
#[command(mut_arg("metadata", metadata_flag))]
pub(crate) struct LoadArgs {
    #[command(flatten)]
    pub(crate) job: crate::arguments::Load,
    /// Load the live files of the current snapshot of an Iceberg or Delta table. PATH is the
    /// table's directory, or an Iceberg metadata file.
    #[arg(long, help_heading = TABLES)]
    table: bool,
    /// Load only these top-level columns of the Parquet data files.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    #[arg(requires = "table", help_heading = TABLES)]
    columns: Vec<String>,
    /// Protect the files from eviction, also those that are added and read later, and load them
    /// again after a node is lost. With --table, this snapshot replaces an earlier one. Pins may
    /// take three quarters of the cache; see `larder pins`.
    #[arg(long, help_heading = None::<&str>)]
    pin: bool,
    /// End the pin after this time, such as 7d.
    #[arg(long = "for", value_name = "TIME", requires = "pin", help_heading = None::<&str>)]
    pin_time: Option<HumanDuration>,
    /// Count the files against the share of this access key, also if they are pinned.
    #[arg(long = "as", value_name = "KEY", help_heading = None::<&str>)]
    pub(crate) key: Option<String>,
    /// Load and pin the files only in this zone, instead of in every zone. May be repeated.
    #[arg(long = "zone", value_name = "NAME", help_heading = None::<&str>)]
    pub(crate) zones: Vec<String>,
    /// Put all the files on each node's own disk, also on cache-only nodes. The store still sends
    /// them once, and the nodes pass them on to each other. With --pin, each node keeps them.
    #[arg(long, help_heading = None::<&str>)]
    pub(crate) everywhere: bool,
    #[command(flatten)]
    pub(crate) metadata: crate::cache_arguments::FreshnessArgs,
    /// Load the table and end its pin. Its files stay cached until they are evicted.
    #[arg(long, requires = "table", conflicts_with = "pin", help_heading = TABLES)]
    unpin: bool,
    /// Also load and pin the files that the table names outside its directory. Whoever can commit
    /// to the table chooses them.
    #[arg(long, requires = "table", help_heading = TABLES)]
    external_files: bool,
}

impl LoadArgs {
    pub(crate) fn pin_seconds(&self) -> Option<u64> {
        self.pin_time.map(|time| time.0.as_secs().max(1)).or((self.pin && !self.table).then_some(0))
    }

    pub(crate) fn table(&self) -> Option<Box<TableOptions>> {
        let columns = self.columns.iter().map(|name| name.trim().to_owned()).collect();
        let pin = (self.pin || self.unpin).then_some(self.pin);
        let external_files = self.external_files;
        self.table.then(|| {
            TableOptions { columns, pin, external_files, ..TableOptions::default() }.into()
        })
    }
}

/// Turns the `--metadata` of copies into a flag.
fn metadata_flag(option: Arg) -> Arg {
    let help = "Load only the names, sizes and versions of the files, on this node";
    let flag = option.num_args(0).default_missing_value("only");
    flag.help(help).help_heading(None::<&str>).hide_possible_values(true).conflicts_with("table")
}

/// Formats the options as command-line flags, each with a leading space.
pub(crate) fn format_flags(options: &TableOptions) -> String {
    let TableOptions { columns, pin, external_files, snapshot, .. } = options;
    let columns = (!columns.is_empty()).then(|| format!(" --columns {}", columns.join(",")));
    let pin = pin.map(|is_pinned| if is_pinned { " --pin" } else { " --unpin" }.to_owned());
    let external = external_files.then(|| " --external-files".to_owned());
    let snapshot = snapshot.as_ref().map(|it| match it.skipped_files {
        0 => format!(" ({})", it.description),
        skipped => format!(" ({}, external files skipped: {skipped})", it.description),
    });
    [Some(" --table".to_owned()), columns, pin, external, snapshot].into_iter().flatten().collect()
}
