// SPDX-License-Identifier: Apache-2.0
//! `larder cat PATH`: streams a file to stdout.

use larder_control::ControlClient;
use larder_server::{exit::CliResult, output};

use crate::arguments::Cat;

pub(super) async fn run(control: ControlClient, options: &Cat) -> CliResult {
    let offset = options.offset.to_string();
    let length = options.length.map(|length| length.to_string());
    let mut query = vec![("path", options.path.as_str()), ("offset", offset.as_str())];
    query.extend(length.as_deref().map(|length| ("length", length)));
    let mut reply = control.get_stream("/v1/cat", &query).await?;
    while let Some(piece) = reply.next().await? {
        output::data(&piece)?;
    }
    Ok(())
}
