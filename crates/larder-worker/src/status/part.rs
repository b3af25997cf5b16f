// SPDX-License-Identifier: Apache-2.0
//! Serves requests for one part of a multipart object.

use larder_core::{ErrorKind, MissingAttributes, Result};
use larder_meta::PathState;
use larder_protocol::wire::message::{PartReply, PartRequest};

use super::stat::StatResolver;
use crate::open::{OpenIntent, check_length};

impl StatResolver {
    pub(crate) async fn handle_part(&self, request: PartRequest) -> Result<Option<PartReply>> {
        let PartRequest { path, number } = request;
        let mount = self.mounts.get(&path.mount)?;
        let version = self.metadata.last_status(&path).map(|status| status.version);
        let content = version.map(|version| mount.content_id(&path.key, &version));
        if let Some(content) = content
            && let Some(found) = self.parts.get(content, number)
        {
            let intent =
                OpenIntent { attributes: Some(MissingAttributes::Checksums), ..OpenIntent::STAT };
            let status = self.opener.open_file(&mount, &path, intent).await?.status;
            if mount.content_id(&path.key, &status.version) == content {
                return Ok(found.map(|(range, count)| PartReply { status, range, count }));
            }
        }
        let requested_at = self.clock.timestamp();
        let found = mount.record_result(mount.storage.foreground().part(&path.key, number).await);
        if found.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            self.invalidator.hold_and_cache(&mount, &path, PathState::Absent, requested_at).await;
        }
        let found = found?;
        let (content, part) = match &found {
            Some((status, part)) => {
                check_length(&path, status)?;
                let state = PathState::Present(status.clone());
                self.invalidator.hold_and_cache(&mount, &path, state, requested_at).await;
                let content = mount.content_id(&path.key, &status.version);
                (Some(content), Some((part.range, part.count)))
            }
            None => (content, None),
        };
        if let Some(content) = content {
            self.parts.put(content, number, part);
        }
        Ok(found.map(|(status, part)| PartReply { status, range: part.range, count: part.count }))
    }
}
