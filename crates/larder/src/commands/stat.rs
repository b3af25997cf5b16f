// SPDX-License-Identifier: Apache-2.0
//! `larder stat PATH`.

use larder_control::{ControlClient, StatResponse};
use larder_server::{exit::CliResult, output::Format};

use super::display;

pub(super) async fn run(control: ControlClient, path: &str, format: Format) -> CliResult {
    let answer: StatResponse = control.get("/v1/stat", &[("path", path)]).await?;
    let status = &answer.status;
    let mut lines = vec![
        format!("path      {}", answer.path),
        format!("length    {}", status.length),
        format!("version   {}", status.version),
        format!("modified  {}", display::timestamp(status.modified)),
        format!("age       {} ({})", display::duration(answer.age), answer.outcome.as_str()),
    ];
    if let Some(attributes) = &status.attributes {
        lines.extend(attributes.content_type.iter().map(|kind| format!("type      {kind}")));
        let user = attributes.user.iter();
        lines.extend(user.map(|(name, value)| format!("meta      {name}: {value}")));
    }
    format.print(&answer, &lines.join("\n"))
}
