// SPDX-License-Identifier: Apache-2.0
//! Identifies the client of a request and fills in its access log entry.

use std::{borrow::Cow, net::IpAddr, sync::Arc};

use http::HeaderValue;
use larder_client::{
    Caller, FrontEndKind, Principal,
    access::{AccessLogEntry, LoggedRequest},
    rights::Transport,
};

use larder_core::Credentials;
use s3s::S3Request;

use crate::{
    address::Address,
    error::ErrorReply,
    keys::TOKEN,
    operation::Operation,
    policy_context::condition_headers,
    query::Query,
    state::{S3Call, S3State},
};

/// Lowercase substrings that mark a query parameter as secret.
const SECRETS: [&str; 4] = ["signature", "token", "policy", "customer-key"];
/// The logged STS parameters, with their log fields. Values are cut to `STS_VALUE_MAX` characters.
const STS_PARAMETERS: [(&str, &str); 3] =
    [("Action", "sts_action"), ("RoleArn", "role"), ("RoleSessionName", "role_session")];
const STS_VALUE_MAX: usize = 256;

/// The sender of a request, as known before authentication, and the request's access log entry.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClientInfo {
    pub(crate) address: Option<IpAddr>,
    pub(crate) transport: Transport,
    /// The access log entry; `None` if the access log is disabled.
    pub(crate) entry: Option<Arc<AccessLogEntry>>,
}

/// The head of a request, for the access log.
pub(crate) struct RequestHead<'a> {
    pub(crate) id: &'a HeaderValue,
    pub(crate) method: &'a str,
    /// The path and query, as sent by the client.
    pub(crate) target: &'a str,
    pub(crate) user_agent: Option<&'a str>,
    pub(crate) operation: Option<Operation>,
    pub(crate) address: Option<&'a Address>,
}

impl ClientInfo {
    /// Describes the client and, if the access log is enabled, starts the request's entry.
    pub(crate) fn begin<'a>(
        state: &S3State,
        address: Option<IpAddr>,
        head: impl FnOnce() -> RequestHead<'a>,
    ) -> Self {
        let entry = state.filesystem.authorizer().access_log().map(|log| {
            let RequestHead { id, method, target, user_agent, operation, address: requested } =
                head();
            let request = LoggedRequest {
                operation: operation.map_or("REST.OTHER", Operation::log_name),
                id: id.to_str().unwrap_or_default(),
                bucket: requested.map(Address::bucket).unwrap_or_default(),
                key: requested.map(Address::key).unwrap_or_default(),
                method,
                target: &without_secrets(target),
                user_agent,
                address,
            };
            Arc::new(AccessLogEntry::new(log, &request))
        });
        Self { address, transport: Transport::for_listener(state.is_encrypted), entry }
    }

    /// Logs the parameters of an STS request, whether or not it is granted.
    pub(crate) fn log_sts(&self, params: &Query) {
        let Some(entry) = &self.entry else { return };
        for (name, field) in STS_PARAMETERS {
            let value = params.get(name).map(|it| it.chars().take(STS_VALUE_MAX));
            value.into_iter().for_each(|it| entry.set(field, it.collect::<String>()));
        }
    }

    /// Builds the `Caller` for an authenticated principal.
    pub(crate) fn caller(&self, principal: Principal) -> Caller {
        if let Some(entry) = &self.entry {
            entry.signed_by(&principal);
        }
        let address = self.address;
        let transport = self.transport;
        let entry = self.entry.clone();
        Caller { address, transport, entry, ..Caller::new(FrontEndKind::S3, principal) }
    }
}

/// Returns the caller of a request whose signature s3s has verified.
pub(crate) fn authenticated_caller<T>(
    state: &S3State,
    call: &S3Call,
    request: &S3Request<T>,
) -> Result<Caller, ErrorReply> {
    // Log the object key now, because a form upload's key is known only after the form is parsed.
    if let (Some(entry), Some(Operation::PutObject)) = (&call.client.entry, call.operation) {
        entry.set_object(call.address.bucket(), call.address.key());
    }
    let caller = |principal| Caller {
        headers: condition_headers(call, &request.headers),
        ..call.client.caller(principal)
    };
    let Some(credentials) = credentials_of(request) else {
        return Ok(caller(Principal::Anonymous));
    };
    let token = request.headers.get(TOKEN).and_then(|token| token.to_str().ok());
    let token = token
        .or(call.query.get("X-Amz-Security-Token"))
        .or(call.form_token.get().map(String::as_str));
    Ok(caller(state.keys.principal(&credentials, token, state.filesystem.clock().now())?))
}

/// Returns the credentials that signed the request.
pub(crate) fn credentials_of<T>(request: &S3Request<T>) -> Option<Credentials> {
    let it = request.credentials.as_ref()?;
    Some(Credentials {
        access_key_id: it.access_key.as_str().into(),
        secret_access_key: it.secret_key.expose().into(),
    })
}

/// Returns the path and query with secret parameter values redacted.
fn without_secrets(target: &str) -> Cow<'_, str> {
    let Some((path, query)) = target.split_once('?') else { return target.into() };
    let pairs = query.split('&').map(|pair| {
        let name = pair.split('=').next().unwrap_or_default();
        let lowercase =
            percent_encoding::percent_decode_str(name).decode_utf8_lossy().to_lowercase();
        match SECRETS.iter().any(|part| lowercase.contains(part)) {
            true => format!("{name}=-"),
            false => pair.to_owned(),
        }
    });
    format!("{path}?{}", pairs.collect::<Vec<_>>().join("&")).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_parameters_are_redacted() {
        let presigned = "/b/k?X-Amz-Credential=K%2F2&X-Amz-Signature=abc&x-amz-security-token=s&a";
        let shown = "/b/k?X-Amz-Credential=K%2F2&X-Amz-Signature=-&x-amz-security-token=-&a";
        assert_eq!(without_secrets(presigned), shown);
        assert_eq!(without_secrets("/?X-Amz-%53ignature=abc"), "/?X-Amz-%53ignature=-");
        assert_eq!(without_secrets("/signature"), "/signature");
    }
}
