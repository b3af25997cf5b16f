// SPDX-License-Identifier: Apache-2.0
//! DeleteObjects that can't be forwarded as it is. For a caller with a policy, it deletes the
//! permitted keys and reports the others as errors. Among nested mounts, each gets its own keys.

use std::{collections::BTreeMap, sync::Arc};

use http_body_util::BodyExt;
use larder_client::{
    MountRecord,
    rights::{AccessRequest, Scope, action},
};
use larder_core::{Error, MountName};
use larder_xml::Element;
use s3s::{
    Body, S3Request,
    dto::{Delete, ObjectIdentifier},
};

use super::{CheckedHead, forward, mapping::NameMapping, upload};
use crate::{
    authorization::DELETE_VERSION,
    error::ErrorReply,
    extra_actions::BYPASS,
    list::xml_reply,
    state::{Reply, S3Call, S3State},
    target::{KeyMapping, Target},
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
        errors.push(failure(&object.key, "AccessDenied", error.message()));
        false
    });
    let mut result = Element::new("DeleteResult", "");
    if !delete.objects.is_empty() {
        set_body(&mut request, &delete);
        let head = CheckedHead { caller: &grant, ..head };
        let reply = Box::pin(forward::handle(state, head, record, request)).await?;
        if errors.is_empty() || !reply.status().is_success() {
            return Ok(reply);
        }
        // In quiet mode, the reply may be empty.
        result = document_of(reply).await?.unwrap_or(result);
    }
    // Append the errors for denied keys only to a `DeleteResult`. A slow store can send an error
    // document with status 200.
    if result.name == "DeleteResult" {
        result.children.append(&mut errors);
    }
    Ok(xml_reply(result.to_document()))
}

/// Deletes the keys of a bucket that may lie in several mounts, with one request for each.
pub(super) async fn in_each_mount(
    state: &Arc<S3State>,
    head: CheckedHead<'_>,
    mut request: S3Request<Body>,
) -> Result<Reply, ErrorReply> {
    let sent = upload::read_document(std::mem::take(&mut request.input)).await?;
    let Delete { objects, quiet } = forward::parse_delete(&sent, &request.headers)?;
    let points = state.filesystem.mount_points();
    let mut result = Element::new("DeleteResult", "");
    let mut by_mount: BTreeMap<_, (KeyMapping, Vec<_>)> = BTreeMap::new();
    for object in objects {
        if object.key.is_empty() {
            return Err(forward::malformed());
        }
        match Target::find(&points, head.call.address.bucket(), &object.key) {
            Err(it) => result.children.push(failure(&object.key, "InvalidArgument", it.message())),
            // No object has the name of a mount point, with or without its slash.
            Ok(it) if it.key.is_empty() || points.hiding(&it.mount, &it.key).is_some() => {
                let key = vec![Element::new("Key", &object.key)];
                let deleted = Element::with_children("Deleted", key);
                result.children.extend((quiet != Some(true)).then_some(deleted));
            }
            Ok(Target { mount, key, keys }) => {
                let (_, objects) = by_mount.entry(mount).or_insert((keys, Vec::new()));
                objects.push(ObjectIdentifier { key, ..object });
            }
        }
    }
    for (mount, (keys, objects)) in by_mount {
        let delete = Delete { objects, quiet };
        let mut part = copy_of(&request);
        set_body(&mut part, &delete);
        let mut entries = match in_mount(state, head, mount, part).await {
            Ok(entries) => entries,
            Err(ErrorReply { code, message, .. }) => {
                delete.objects.iter().map(|it| failure(&it.key, &code, &message)).collect()
            }
        };
        for key in entries.iter_mut().flat_map(|it| &mut it.children).filter(|it| it.name == "Key")
        {
            key.set_content(keys.to_bucket(&key.content()));
        }
        result.children.append(&mut entries);
    }
    // Some parsers need elements of the same kind to be adjacent.
    result.children.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(xml_reply(result.to_document()))
}

/// Runs a request whose keys are those of `mount`, and returns the entries of its result.
async fn in_mount(
    state: &Arc<S3State>,
    head: CheckedHead<'_>,
    mount: MountName,
    request: S3Request<Body>,
) -> Result<Vec<Element>, ErrorReply> {
    let S3Call { address, query, operation, client, .. } = head.call;
    let call = &S3Call {
        address: address.clone(),
        query: query.clone(),
        operation: *operation,
        client: client.clone(),
        form_token: Default::default(),
        target: Target { mount, key: String::new(), keys: KeyMapping::default() }.into(),
    };
    let record = super::target_mount(state, call, head.operation)?;
    let reply = Box::pin(handle(state, CheckedHead { call, ..head }, record, request)).await?;
    let status = reply.status();
    match document_of(reply).await? {
        Some(it) if it.name == "DeleteResult" => Ok(it.children),
        None if status.is_success() => Ok(Vec::new()),
        error => {
            let text = |name| Some(error.as_ref()?.text(name)?.to_owned());
            let code = text("Code").unwrap_or_else(|| "InternalError".to_owned());
            Err(ErrorReply::new(status, code, text("Message").unwrap_or_default()))
        }
    }
}

/// Returns a request like `request`, without its body.
fn copy_of(request: &S3Request<Body>) -> S3Request<Body> {
    S3Request {
        input: Body::empty(),
        method: request.method.clone(),
        uri: request.uri.clone(),
        headers: request.headers.clone(),
        extensions: request.extensions.clone(),
        credentials: request.credentials.clone(),
        region: request.region.clone(),
        service: request.service.clone(),
        trailing_headers: None,
    }
}

fn set_body(request: &mut S3Request<Body>, delete: &Delete) {
    let document = bytes::Bytes::from(NameMapping::default().delete_document(delete));
    upload::set_content_md5(&document, &mut request.headers);
    request.input = document.into();
}

async fn document_of(reply: Reply) -> Result<Option<Element>, ErrorReply> {
    let truncated = |_| Error::unavailable("the store's reply was truncated");
    Ok(Element::parse(&reply.into_body().collect().await.map_err(truncated)?.to_bytes()).ok())
}

fn failure(key: &str, code: &str, message: &str) -> Element {
    let fields = [("Key", key), ("Code", code), ("Message", message)];
    Element::with_children("Error", fields.map(|(name, text)| Element::new(name, text)).into())
}
