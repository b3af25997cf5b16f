// SPDX-License-Identifier: Apache-2.0
//! Control routes for access keys, policy decisions and purges, and for the list of nodes that must
//! confirm key changes and purges.

use std::{collections::BTreeMap, net::IpAddr};

use axum::{
    Json, Router,
    extract::DefaultBodyLimit,
    routing::{get, post},
};
use larder_client::{
    Caller, Filesystem, FrontEndKind, MountRecord, Principal,
    rights::{
        AccessRequest, Policy, PolicyDecision, Scope, Transport, action,
        key_store::{ForgottenNode, KeyChange, KeyChangeResult, KeyReport, PurgeReceipt},
    },
};
use larder_control::PathBody;
use larder_core::{Error, Result};
use serde::Deserialize;
use serde_json::json;

use crate::{
    HttpContext,
    extract::{Call, JsonBody, Params},
    problem::JsonReply,
};

/// Maximum body size of one request for key changes, in bytes.
const CHANGES_MAX: usize = 64 << 20;
/// Maximum number of JSON values in that body, which suffices for the most changes allowed.
const CHANGE_VALUES_MAX: usize = 500_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DecisionQuery {
    key: String,
    path: String,
    from: Option<IpAddr>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ForgetBody {
    nodes: Vec<String>,
}

pub(super) fn router() -> Router<HttpContext> {
    Router::new()
        .route("/v1/keys", get(keys).post(change).layer(DefaultBodyLimit::max(CHANGES_MAX)))
        .route("/v1/decisions", get(decisions))
        .route("/v1/purge", post(purge))
        .route("/v1/forget", post(forget))
}

async fn keys(call: Call) -> Json<Vec<KeyReport>> {
    Json(call.context.key_store.keys())
}

async fn change(
    call: Call,
    JsonBody(changes): JsonBody<Vec<KeyChange>, CHANGE_VALUES_MAX>,
) -> JsonReply<KeyChangeResult> {
    let Call { context, audit, .. } = call;
    KeyChange::check_count(&changes)?;
    let requested = changes.iter().map(|it| json!({ "name": it.name, "verb": it.verb }));
    audit.set("keys", requested.collect::<Vec<_>>());
    let warnings = admit_policies(&context.filesystem, &changes).await?;
    let changed = KeyChangeResult { warnings, ..context.key_store.change(changes).await? };
    let access_keys = changed.keys.iter().map(|it| (it.name.clone(), json!(*it.access_key_id)));
    audit.set("access_keys", access_keys.collect::<serde_json::Map<_, _>>());
    if !changed.superseded.is_empty() {
        let names = changed.superseded.join(", ");
        audit.fail(&Error::stale(format!("another node changed {names} concurrently")));
    } else if !changed.unconfirmed.is_empty() {
        audit.fail(&Error::unavailable(format!("unconfirmed: {}", changed.unconfirmed.join("; "))));
    }
    Ok(Json(changed))
}

/// Fails if a new policy is refused. Returns the warnings about those that are not.
async fn admit_policies(filesystem: &Filesystem, changes: &[KeyChange]) -> Result<Vec<String>> {
    fn names(mounts: &[MountRecord]) -> Vec<&str> {
        mounts.iter().map(|it| it.name.as_str()).collect()
    }
    let mut warnings = Vec::new();
    for change in changes {
        let Some(policy) = &change.policy else { continue };
        let unknown = Policy::mounts_to_discover(policy, &names(&filesystem.mounts()));
        for name in unknown.iter().filter(|_| !change.allow_unknown_mounts) {
            // A name that can't be looked up is refused below.
            let _ = filesystem.discover(name).await;
        }
        let mounts = filesystem.mounts();
        change.admit_policy(&names(&mounts))?;
        warnings.extend(change.policy_warnings(&names(&mounts)));
    }
    Ok(warnings)
}

async fn purge(call: Call, JsonBody(body): JsonBody<PathBody>) -> JsonReply<PurgeReceipt> {
    let path = call.path(&body.path).await?;
    call.context.filesystem.mount(&path.mount)?;
    let mut receipt = call.context.key_store.purge(&path).await?;
    if let Some(snapshots) = &call.context.snapshots {
        receipt.warnings = snapshots.retained_copies(&path).await;
    }
    let inner = call.context.filesystem.mount_points().inside(&path);
    let left_out = inner.iter().map(|it| it.directory());
    receipt
        .warnings
        .extend(left_out.map(|it| format!("{it} is another mount; purge it by itself")));
    call.audit.set("warnings", receipt.warnings.clone());
    call.audit.set("nodes", json!(receipt.nodes));
    if !receipt.is_complete() {
        let message = "a node has not responded, or still holds some of the data";
        call.audit.fail(&Error::unavailable(message));
    }
    Ok(Json(receipt))
}

async fn forget(call: Call, JsonBody(body): JsonBody<ForgetBody>) -> JsonReply<Vec<ForgottenNode>> {
    Ok(Json(call.context.key_store.forget_nodes(&body.nodes).await?))
}

async fn decisions(
    call: Call,
    Params(query): Params<DecisionQuery>,
) -> JsonReply<BTreeMap<&'static str, PolicyDecision>> {
    let Call { context, .. } = call;
    let DecisionQuery { key, path, from } = query;
    let path = context.filesystem.path_of(&path).await?;
    let identity = context.filesystem.rights().named_identity(&key);
    if identity.key().is_none() {
        return Err(Error::not_found(format!(
            "no such key {key}; run `larder keys list` to see all keys"
        ))
        .into());
    }
    // Evaluate the policy as for a request to this node's S3 endpoint.
    let has_tls =
        context.front_ends.iter().any(|it| it.face == "s3" && it.address.starts_with("https:"));
    let transport = Transport::for_listener(has_tls);
    let principal = Principal::Restricted(key.into(), identity);
    let caller =
        Caller { address: from, transport, ..Caller::new(FrontEndKind::Control, principal) };
    let mount = path.mount.as_str();
    let name = path.key.as_str();
    let evaluate = |action| {
        let scope = if action == action::LIST {
            Scope::Listing(Some(name), Some("/"))
        } else {
            Scope::File(name)
        };
        let request = AccessRequest { action, mount, scope };
        (action, context.filesystem.authorizer().evaluate(&caller, &request))
    };
    Ok(Json([action::GET, action::PUT, action::DELETE, action::LIST].map(evaluate).into()))
}
