// SPDX-License-Identifier: Apache-2.0
//! The subcommands, one module each. A command takes its parsed options and writes its result to
//! stdout.

mod advise;
mod batch;
mod bench;
mod cache;
mod cat;
mod completions;
mod config;
mod config_check;
mod config_show;
mod cp;
mod csi;
mod datasets;
mod directory_policy;
mod display;
mod doctor;
pub(crate) mod drop_names;
mod explain;
mod failed_uploads;
mod filter_warnings;
mod flush;
mod follow;
mod forget;
mod free;
mod history;
mod import_alluxio;
mod import_journal;
mod jobs;
mod keep;
mod keys;
mod layout;
mod leave;
mod load;
mod locations;
mod locks;
mod ls;
mod man;
mod mount;
mod pending_uploads;
mod purge;
mod put;
mod reload;
mod restart;
mod rules;
mod server;
mod single_file;
mod skipped;
mod snapshot;
mod stat;
mod status;
mod stop;
mod sync;
mod transfer;
mod unmount;
mod waiting_requests;

use std::path::Path;

use larder_server::{
    effective::{EffectiveConfig, state_directory},
    exit::{CliError, CliResult},
    global_arguments::{ArgSources, GlobalArgs},
    output::Format,
    server_arguments::Up,
    up,
};

use crate::{
    arguments::{Arguments, Command, Copy, Free, Remove},
    mount_arguments::MountRequest,
    paths, standalone,
};
use cp::SourceAction;
pub(crate) use csi::CsiArgs;
pub(crate) use keep::KeepArgs;
pub(crate) use restart::RestartArgs;
use single_file::run_on_file;
use status::Detail;
pub(crate) use unmount::run as unmount;

/// Resolves the path arguments and runs the command.
pub(crate) fn run(arguments: Arguments, sources: &ArgSources) -> CliResult {
    let Arguments { mut everywhere, mut command } = arguments;
    if matches!(&command, Command::Up(it) if it.read_search_only_in_proc) {
        let reserved = larder_fuse::reserve_read_search_for_proc();
        reserved.map_err(|it| CliError::failed(format!("failed to drop a capability: {it}")))?;
    }
    standalone::select_server(&mut everywhere, &command, sources)?;
    paths::resolve(&mut command, &|| {
        let state = state_directory(&everywhere, sources)?;
        block_on(async { Ok(server::status(&state).await?) })
    })?;
    let takes_local_paths = matches!(
        command,
        Command::Cp(_) | Command::Mv(_) | Command::Sync(_) | Command::Verify(_) | Command::Check(_)
    );
    let reads_config = matches!(command, Command::Up(_) | Command::Config(_) | Command::Doctor(_));
    dispatch(command, everywhere, sources).map_err(|mut error| {
        let message = &mut error.message;
        if takes_local_paths
            && message.starts_with("there is no mount")
            && !message.contains("for a local path")
        {
            *message += "; write a local path as ./PATH or file:///PATH";
        } else if !reads_config && message.starts_with("'' is not a mount name") {
            *message = "this command needs a mount; list the mounts with `larder ls /`".to_owned();
        }
        error
    })
}

fn dispatch(command: Command, everywhere: GlobalArgs, sources: &ArgSources) -> CliResult {
    let format = if everywhere.json { Format::Json } else { Format::Text };
    let state = || state_directory(&everywhere, sources);
    match command {
        Command::Completions { shell } => completions::run(shell),
        Command::Man { markdown: true, .. } => man::markdown(),
        Command::Man { directory, .. } => man::run(directory.as_deref()),
        Command::Config(subcommand) => config::run(&subcommand, format, everywhere, sources),
        Command::Up(it) => {
            start(EffectiveConfig::load_to_start(&everywhere, &it.overrides, sources)?, &it, format)
        }
        Command::Stop(it) => block_on(stop::run(&state()?, &it)),
        Command::Restart(it) => block_on(restart::run(&state()?, &it, format)),
        Command::Keep(it) => keep::run(&everywhere.state.clone().map_or_else(state, Ok)?, &it),
        Command::Csi(it) => csi::run(everywhere.state.clone().map_or_else(state, Ok)?, it),
        Command::Doctor(it) => doctor::run(&everywhere, &it, sources, format),
        Command::ImportJournal(it) => import_journal::run(&state()?, &it, format),
        Command::Locks => block_on(locks::run(&state()?, format)),
        Command::Reload => block_on(reload::run(&state()?, format)),
        Command::Top { since } => block_on(history::top(&state()?, &since, format)),
        Command::Status { since: Some(it), .. } => {
            block_on(history::status(&state()?, &it, format))
        }
        Command::Status { verbose, .. } => {
            let detail = if verbose { Detail::Full } else { Detail::Summary };
            block_on(status::run(&state()?, detail, format))
        }
        Command::Advise => block_on(advise::run(&state()?, format)),
        Command::Bench(options) => block_on(bench::run(&state()?, &options, format)),
        Command::Ls(options) => block_on(ls::run(&state()?, &options, format)),
        Command::Stat(it) => {
            let stat = async |control| stat::run(control, &it.path, format).await;
            block_on(run_on_file(&state()?, "stat", "ls --long", &it.path, stat))
        }
        Command::Cat(it) => {
            let cat = async |control| cat::run(control, &it).await;
            block_on(run_on_file(&state()?, "cat", "ls", &it.path, cat))
        }
        Command::Load(options) => block_on(load::run(&state()?, options, format)),
        Command::Sync(options) => block_on(sync::sync(&state()?, &options, format)),
        Command::Verify(options) => block_on(sync::verify(&state()?, &options, format)),
        Command::Jobs(options) => block_on(jobs::run(&state()?, &options, format)),
        Command::Free(options) => evict(&state()?, &options, format),
        Command::Put(options) => block_on(put::run(&state()?, &options, format)),
        Command::Cp(options) => copy(&state()?, &options, SourceAction::Keep, format),
        Command::Mv(options) => copy(&state()?, &options, SourceAction::Remove, format),
        Command::Rm(options) => remove(&state()?, &options, format),
        Command::Flush { path } => block_on(flush::run(&state()?, path.as_deref())),
        Command::Cache(subcommand) => block_on(cache::run(&state()?, &subcommand, format)),
        Command::Leave => block_on(leave::run(&state()?, format)),
        Command::Forget { nodes } => block_on(forget::run(&state()?, &nodes, format)),
        Command::Snapshot(subcommand) => block_on(snapshot::run(&state()?, subcommand, format)),
        Command::Check(options) => block_on(sync::check(&state()?, &options, format)),
        Command::Mount(it) => match it.into_request()? {
            MountRequest::Change(change) => block_on(mount::run(&state()?, change, format)),
            MountRequest::Standalone(it) => block_on(standalone::mount(it, &everywhere, sources)),
        },
        Command::Keys(subcommand) => block_on(keys::run(&state()?, subcommand, format)),
        Command::Purge(args) => block_on(purge::run(&state()?, &args, format)),
        Command::Pins(it) => block_on(datasets::pins(&state()?, it.release, format)),
        Command::Rules { change } => block_on(rules::run(&state()?, change, format)),
        Command::Explain(it) if it.key.is_some() => {
            block_on(explain::permissions(&state()?, &it, format))
        }
        Command::Explain(it) => block_on(explain::run(&state()?, &it, format)),
    }
}

fn start(mut effective: EffectiveConfig, options: &Up, format: Format) -> CliResult {
    if let Some(predecessor) = &options.preflight {
        return block_on(up::preflight(&effective, predecessor));
    }
    effective.claim_state().map_err(|error| CliError::from_location_error(&error))?;
    if !options.detached {
        up::bring_back(&effective, options)?;
        if options.detach {
            return block_on(up::detach::run(&effective, format));
        }
    }
    up::run(effective, options, format)
}

fn evict(state: &Path, options: &Free, format: Format) -> CliResult {
    if options.recursive {
        return block_on(free::run(state, options, format));
    }
    let free = async |_| free::run(state, options, format).await;
    block_on(run_on_file(state, "free", "free --recursive", &options.path, free))
}

fn remove(state: &Path, options: &Remove, format: Format) -> CliResult {
    if options.recursive {
        return block_on(cp::remove(state, options, format));
    }
    let remove = async |_| cp::remove(state, options, format).await;
    block_on(run_on_file(state, "rm", "rm --recursive", &options.path, remove))
}

fn copy(state: &Path, options: &Copy, source: SourceAction, format: Format) -> CliResult {
    let options = &block_on(cp::resolve_destination(state, options))?;
    if cp::needs_job(options) {
        return block_on(cp::copy_by_job(state, options, source, format));
    }
    let copy = async || cp::copy(state, options, source, format).await;
    if options.recursive {
        return block_on(copy());
    }
    let (name, instead) = match source {
        SourceAction::Keep => ("cp", "cp --recursive"),
        SourceAction::Remove => ("mv", "mv --recursive"),
    };
    block_on(run_on_file(state, name, instead, &options.from, async |_| copy().await))
}

/// Runs a client command to completion on the current thread.
fn block_on<T>(work: impl Future<Output = CliResult<T>>) -> CliResult<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime
        .map_err(|error| CliError::failed(format!("failed to start the async runtime: {error}")))?;
    runtime.block_on(work)
}
