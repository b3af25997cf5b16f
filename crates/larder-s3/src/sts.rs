// SPDX-License-Identifier: Apache-2.0
//! The STS API, through which SDKs and data catalogs obtain temporary keys. Larder has no separate
//! roles: assuming a role means assuming the named access key with that name.
//!
//! Source: AWS Security Token Service API Reference, version 2011-06-15.

use std::sync::atomic::{AtomicI64, Ordering};

use http_body_util::{BodyExt, Limited};
use larder_client::{
    Caller, MountRecord, Principal,
    rights::{
        AccessRequest, Issuer, Policy, PolicyDecision, Scope, Transport, UnknownMounts, action,
        session::Session,
    },
};
use larder_core::{Credentials, ErrorKind, StoreKind, UnixMillis};
use larder_xml::XmlWriter;
use s3s::{Body, S3Request};

use crate::{
    client,
    error::ErrorReply,
    list::{format_timestamp, xml_reply},
    query::Query,
    state::{Reply, S3Call, S3State},
};

/// The XML namespace of STS responses.
const NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";
const ACCOUNT: &str = "000000000000";
const BODY_MAX: usize = 64 << 10;
/// Maximum size of a session policy. The token embeds it, so it is sent with every request.
const POLICY_MAX: usize = 8 << 10;
const ROLE_LIFETIME: SessionDurations = SessionDurations { default_s: 3_600, max_s: 43_200 };
const USER_LIFETIME: SessionDurations = SessionDurations { default_s: 43_200, max_s: 129_600 };

/// The default and maximum `DurationSeconds` of a session.
#[derive(Clone, Copy)]
struct SessionDurations {
    default_s: i64,
    max_s: i64,
}

pub(crate) async fn handle(
    state: &S3State,
    call: &S3Call,
    request: S3Request<Body>,
) -> Result<Reply, ErrorReply> {
    let caller = client::authenticated_caller(state, call, &request)?;
    let credentials = client::credentials_of(&request);
    let signer = credentials.ok_or_else(|| ErrorReply::denied("This request must be signed"));
    let body = Limited::new(request.input, BODY_MAX).collect().await;
    let body =
        body.map_err(|_| invalid("The request body is incomplete or exceeds 64 KiB"))?.to_bytes();
    let all =
        format!("{}&{}", request.uri.query().unwrap_or_default(), String::from_utf8_lossy(&body));
    let params = Query::parse(Some(&all));
    call.client.log_sts(&params);
    let action = params.get("Action").unwrap_or_default();
    let role =
        params.get("RoleArn").and_then(|arn| arn.rsplit(['/', ':']).next()).unwrap_or_default();
    let mut result = XmlWriter::fragment_in(&format!("{action}Response"), NAMESPACE);
    result.open(&format!("{action}Result"));
    match action {
        "GetCallerIdentity" => identify(&caller, &signer?, &mut result),
        "AssumeRole" => {
            let own = signer?;
            let mut session = session(state, &params, ROLE_LIFETIME).await?;
            let parent = assume(state, &caller, own, role, &mut session)?;
            issue(&session, &parent, role, &mut result)?;
        }
        "GetSessionToken" => {
            let own = signer?;
            let session = session(state, &params, USER_LIFETIME).await?;
            let session = Session { is_user: true, ..session };
            permit_own_session(state, &caller, None)?;
            issue(&session, &own, role, &mut result)?;
        }
        "AssumeRoleWithWebIdentity" => {
            let token = params.get("WebIdentityToken").unwrap_or_default().trim();
            let subject =
                Issuer::subject(&state.issuers, token, role).await.map_err(|error| match error
                    .kind()
                {
                    ErrorKind::Invalid => {
                        ErrorReply::bad_request("InvalidIdentityToken", error.message())
                    }
                    _ => ErrorReply::from_error(&error),
                })?;
            let identity = state.filesystem.rights().named_identity(role);
            let key = identity.key().ok_or_else(|| no_role(role))?;
            let session = session(state, &params, ROLE_LIFETIME).await?;
            issue(&session, key.credentials(), role, &mut result)?;
            tracing::info!(subject, role, "accepted a web identity token");
            result.text("SubjectFromWebIdentityToken", &subject);
        }
        _ => {
            let message = "Unsupported action; use AssumeRole, AssumeRoleWithWebIdentity, \
                     GetSessionToken or GetCallerIdentity";
            return Err(ErrorReply::bad_request("InvalidAction", message));
        }
    }
    result.close(&format!("{action}Result"));
    Ok(xml_reply(result.finish(&format!("{action}Response"))))
}

/// Returns the credentials whose permissions the session inherits. If `role` is not the name of a
/// key, the session gets the caller's own permissions, because data catalogs must always specify
/// some role.
fn assume(
    state: &S3State,
    caller: &Caller,
    own: Credentials,
    role: &str,
    session: &mut Session,
) -> Result<Credentials, ErrorReply> {
    let target = state.filesystem.rights().named_identity(role);
    let requester = state.filesystem.identity(caller);
    match (requester, target.key()) {
        (None, Some(key)) => Ok(key.credentials().clone()),
        (None, None) if session.policy.is_none() => Err(no_role(role)),
        (Some(requester), Some(key))
            if requester.name() != role && requester.session().is_none() =>
        {
            let context = caller.context();
            let now = state.filesystem.clock().now();
            let decision =
                requester.key().map(|it| it.authorize_sts(action::ASSUME, role, &context, now));
            enforce(state, caller, action::ASSUME, role, decision.unwrap_or_default())?;
            session.assumed_by = Some((own.access_key_id, caller.address));
            session.assumed_over_tls = context.transport == Transport::Tls;
            Ok(key.credentials().clone())
        }
        _ => permit_own_session(state, caller, Some(role)).map(|()| own),
    }
}

/// Authorizes a session that has the caller's own permissions. This covers `GetSessionToken`, and
/// `AssumeRole` with a `role` that is not another key. No Allow is needed, but an explicit Deny
/// applies. These calls are equivalent to assuming the caller's own key, so a policy that denies
/// assuming that key denies them too.
fn permit_own_session(
    state: &S3State,
    caller: &Caller,
    role: Option<&str>,
) -> Result<(), ErrorReply> {
    let Some(identity) = state.filesystem.identity(caller) else { return Ok(()) };
    if identity.session().is_some() {
        return Err(ErrorReply::denied(
            "A temporary key cannot request another temporary key; sign with a long-term key",
        ));
    }
    let key = identity.key().ok_or_else(|| ErrorReply::denied("This key was removed"))?;
    let context = caller.context();
    let now = state.filesystem.clock().now();
    let named = role.map_or((action::GET_SESSION_TOKEN, &*key.name), |it| (action::ASSUME, it));
    for (action, role) in [named, (action::ASSUME, &*key.name)] {
        let decision = key.authorize_sts(action, role, &context, now);
        if decision.is_explicit_deny() {
            return enforce(state, caller, action, role, decision);
        }
    }
    Ok(())
}

/// Logs the policy decision for an action on a role, and fails unless it is an Allow.
fn enforce(
    state: &S3State,
    caller: &Caller,
    action: &str,
    role: &str,
    decision: PolicyDecision,
) -> Result<(), ErrorReply> {
    let access = AccessRequest { action, mount: "role", scope: Scope::File(role) };
    Ok(state.filesystem.authorizer().enforce_decision(caller, &access, decision)?)
}

async fn session(
    state: &S3State,
    params: &Query,
    lifetime: SessionDurations,
) -> Result<Session, ErrorReply> {
    if params.iter().any(|(name, _)| name.starts_with("PolicyArns.") || name == "TokenCode") {
        return Err(invalid("PolicyArns and TokenCode are not supported; use Policy instead"));
    }
    let SessionDurations { default_s, max_s } = lifetime;
    let seconds = params.get("DurationSeconds").map_or(Some(default_s), |it| it.parse().ok());
    let seconds = seconds.filter(|it| (1..=max_s).contains(it));
    let seconds = seconds
        .ok_or_else(|| invalid(&format!("DurationSeconds must be between 1 and {max_s}")))?;
    let name = params.get("RoleSessionName").unwrap_or("session");
    let policy = params.get("Policy");
    if name.len() > 64 || policy.is_some_and(|it| it.len() > POLICY_MAX) {
        return Err(invalid("RoleSessionName is limited to 64 bytes, and Policy to 8 KiB"));
    }
    if let Some(policy) = policy {
        admit_policy(state, name, policy).await?;
    }
    let now = state.filesystem.clock().now();
    Ok(Session {
        name: name.to_owned(),
        issued: Some(now),
        until: UnixMillis(now.0 + seconds * 1_000),
        policy: policy.map(str::to_owned),
        ..Session::default()
    })
}

/// Fails unless a session policy is admitted. Logs its first harmless mistake, because an STS
/// response has no place for warnings. A catalog may send the same policy for every query, so at
/// most one a minute is logged.
async fn admit_policy(state: &S3State, session: &str, policy: &str) -> Result<(), ErrorReply> {
    static LAST_MINUTE: AtomicI64 = AtomicI64::new(0);
    let filesystem = &state.filesystem;
    let unknown = Policy::mounts_to_discover(policy, &public_names(&filesystem.mounts()));
    for name in unknown {
        // A name that can't be looked up is refused below.
        let _ = filesystem.discover(&name).await;
    }
    let mounts = filesystem.mounts();
    let mounts = public_names(&mounts);
    Policy::admit(policy, "", &mounts, UnknownMounts::Refuse)
        .map_err(|error| ErrorReply::bad_request("MalformedPolicyDocument", error.message()))?;
    let minute = filesystem.clock().now().0 / 60_000;
    if let Some(warning) = Policy::warnings(policy, "", &mounts).first()
        && LAST_MINUTE.swap(minute, Ordering::Relaxed) != minute
    {
        tracing::warn!(session, warning, "a part of a session policy has no effect");
    }
    Ok(())
}

/// Returns the names that an error may suggest to any key, which those of snapshots are not.
fn public_names(mounts: &[MountRecord]) -> Vec<&str> {
    mounts.iter().filter(|it| it.kind != StoreKind::Snapshot).map(|it| it.name.as_str()).collect()
}

fn issue(
    session: &Session,
    parent: &Credentials,
    role: &str,
    result: &mut XmlWriter,
) -> Result<(), ErrorReply> {
    let (credentials, token) = session.issue(parent)?;
    result.open("Credentials");
    result.text("AccessKeyId", &credentials.access_key_id);
    result.text("SecretAccessKey", &credentials.secret_access_key);
    result.text("SessionToken", &token);
    result.text("Expiration", &format_timestamp(session.until.to_system_time()));
    result.close("Credentials");
    if session.is_user {
        return Ok(());
    }
    result.open("AssumedRoleUser");
    result.text("AssumedRoleId", &credentials.access_key_id);
    result.text("Arn", &assumed_role_arn(role, session));
    result.close("AssumedRoleUser");
    Ok(())
}

fn identify(caller: &Caller, credentials: &Credentials, result: &mut XmlWriter) {
    let identity =
        if let Principal::Restricted(_, it) = &caller.principal { Some(it) } else { None };
    let name = identity.and_then(|it| it.key()).map(|key| &*key.name);
    let arn = match (identity.and_then(|it| it.session()).filter(|it| !it.is_user), name) {
        (Some(session), _) => assumed_role_arn(name.unwrap_or("root"), session),
        (None, Some(name)) => format!("arn:aws:iam::{ACCOUNT}:user/{name}"),
        (None, None) => format!("arn:aws:iam::{ACCOUNT}:root"),
    };
    result.text("Arn", &arn);
    // Prefer the key's name to its id: `UserId` is also the value of `${aws:userid}`, which must
    // stay stable across key rotation.
    result.text("UserId", name.unwrap_or(&credentials.access_key_id));
    result.text("Account", ACCOUNT);
}

fn assumed_role_arn(role: &str, session: &Session) -> String {
    format!("arn:aws:sts::{ACCOUNT}:assumed-role/{role}/{}", session.name)
}

fn no_role(role: &str) -> ErrorReply {
    ErrorReply::denied(format!("No key is named '{role}'; RoleArn must end with the name of a key"))
}

fn invalid(message: &str) -> ErrorReply {
    ErrorReply::bad_request("ValidationError", message)
}

/// Builds an error reply in the STS format.
pub(crate) fn error_reply(error: &ErrorReply) -> Reply {
    let mut document = XmlWriter::fragment("ErrorResponse");
    document.open("Error");
    document.text("Code", &error.code);
    document.text("Message", &error.message);
    document.close("Error");
    let mut reply = xml_reply(document.finish("ErrorResponse"));
    *reply.status_mut() = error.status;
    reply
}
