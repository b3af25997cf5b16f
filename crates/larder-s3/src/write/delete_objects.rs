// SPDX-License-Identifier: Apache-2.0
//! DeleteObjects for a caller with a policy: deletes the permitted keys and reports the others as
//! errors.

use std::sync::Arc;

use http_body_util::BodyExt;
use larder_client::{
    MountRecord,
    rights::{AccessRequest, Scope, action},
};
use larder_xml::Element;
use s3s::{Body, S3Request};

use super::{CheckedHead, forward, mapping::NameMapping, upload};
use crate::{
    authorization::DELETE_VERSION,
    error::ErrorReply,
    extra_actions::BYPASS,
    list::xml_reply,
    state::{Reply, S3State},
};

pub(super) async fn handle(
    state: &Arc<S3State>,
    head: CheckedHead<'_>,
    record: MountRecord,
    mut request: S3Request<Body>,
) -> Result<Reply, ErrorReply> {
    let sent = upload::read_document(std::mem::take(&mut request.input)).await?;
    let mut delete = forward::parse_delete(&sent, &request.headers)?;
    let mut errors = Vec::new();
    let bypass = request.headers.contains_key(BYPASS.0).then_some(BYPASS.1);
    let mut grant = head.caller.clone();
    delete.objects.retain(|object| {
        let mount = record.name.as_str();
        let scope = Scope::File(&object.key);
        let delete_action =
            if object.version_id.is_some() { DELETE_VERSION } else { action::DELETE };
        let access = |action| AccessRequest { action, mount, scope };
        let authorizer = state.filesystem.authorizer();
        let authorized = bypass
            .map_or(Ok(()), |action| authorizer.reauthorize(&grant, &access(action)))
            .and_then(|()| authorizer.extend_grant(&mut grant, &access(delete_action)));
        let Err(error) = authorized else { return true };
        let fields =
            [("Key", &*object.key), ("Code", "AccessDenied"), ("Message", error.message())];
        let fields = fields.map(|(name, text)| Element::new(name, text));
        errors.push(Element::with_children("Error", fields.into()));
        false
    });
    let mut result = Element::new("DeleteResult", "");
    if !delete.objects.is_empty() {
        let document = bytes::Bytes::from(NameMapping::default().delete_document(&delete));
        upload::set_content_md5(&document, &mut request.headers);
        request.input = document.into();
        let head = CheckedHead { caller: &grant, ..head };
        let reply = Box::pin(forward::handle(state, head, record, request)).await?;
        if errors.is_empty() || !reply.status().is_success() {
            return Ok(reply);
        }
        let truncated = |_| {
            ErrorReply::from_error(&larder_core::Error::unavailable(
                "the store's reply was truncated",
            ))
        };
        let body = reply.into_body().collect().await.map_err(truncated)?.to_bytes();
        // In quiet mode, the reply may be empty.
        result = Element::parse(&body).unwrap_or(result);
    }
    // Append the errors for denied keys only to a `DeleteResult`. A slow store can send an error
    // document with status 200.
    if result.name == "DeleteResult" {
        result.children.append(&mut errors);
    }
    Ok(xml_reply(result.to_document()))
}
