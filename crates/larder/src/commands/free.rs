// SPDX-License-Identifier: Apache-2.0
//! `larder free PATH [--recursive] [--unpin] [--detach]`.

use std::path::Path;

use larder_client::message::FreeReply;
use larder_control::{FreeBody, job::JobKind};
use larder_core::ByteSize;
use larder_server::{
    exit::{CliError, CliResult, Exit},
    output::{self, Format},
};

use super::{display::count, follow::start_detached, server, single_file::is_directory};
use crate::arguments::Free;

pub(super) async fn run(state: &Path, options: &Free, format: Format) -> CliResult {
    let path = options.path.clone();
    let Free { recursive, unpin, .. } = *options;
    if options.detach {
        return start_detached(state, JobKind::Free { path, recursive, unpin }, format).await;
    }
    let body = FreeBody { path, recursive, unpin };
    let freed: FreeReply = server::post(state, "/v1/free", &body).await?;
    let printed = match format {
        Format::Json => output::json(&freed),
        Format::Text => print_result(state, options, &freed).await,
    };
    if freed.unconfirmed.is_empty() {
        return printed;
    }
    let message = format!(
        "failed to notify these nodes, which may still have some of the data cached: {}; run \
         the command again when they are back",
        freed.unconfirmed.join(", ")
    );
    Err(CliError::new(Exit::Unavailable, message))
}

async fn print_result(state: &Path, options: &Free, freed: &FreeReply) -> CliResult {
    // The marker of a directory counts as a file, but none of the directory's files was freed.
    if (freed.files == 0 || options.path.ends_with('/')) && !options.recursive {
        let path = options.path.trim_end_matches('/');
        let mut message = format!("larder: nothing is cached for {path}");
        if is_directory(state, &server::resolve(state, &options.path).await?).await {
            message += &format!("; to free a directory, use `larder free --recursive {path}/`");
        }
        output::message(&message);
    }
    output::line(&format!("freed {} from {}", ByteSize(freed.bytes), count(freed.files, "file")))
}
