// SPDX-License-Identifier: Apache-2.0
//! Named access keys, and the identities of the callers who use them.
//!
//! An [`Identity`] holds everything needed to authorize a request, so it takes no lock. Each
//! identity belongs to one *generation* (version) of the key set, and is resolved again when the
//! keys change. Time-dependent decisions read the clock each time, so holding on to an identity
//! never extends a permission.

mod access_control;
mod listings;

use std::{collections::HashSet, sync::Arc, time::Duration};

use larder_core::{Clock, Credentials, Error, Result, SnapshotName, UnixMillis, path::SNAPSHOTS};
use parking_lot::RwLock;

use crate::{
    AccessRequest, Limits, Policy, PolicyDecision, RequestContext, Scope, Transport, action,
    key_store::KeyRecord,
    limit::RateLimiter,
    policy::{PolicyEnvironment, ROLE},
    session::Session,
};
pub(crate) use access_control::UserKeys;
pub use access_control::{AccessControl, DefaultKeys};
use listings::{in_bucket, is_path};

/// A named key with its parsed policy and its rate limiters.
#[derive(Debug)]
pub struct NamedKey {
    /// The name.
    pub name: Arc<str>,
    record: Arc<KeyRecord>,
    policy: Policy,
    requests: Option<RateLimiter>,
    bytes: Option<RateLimiter>,
}

/// A caller whose access is restricted by policies.
#[derive(Debug, Clone)]
pub struct Identity {
    clock: Clock,
    auth_method: AuthMethod,
    snapshots: Arc<RwLock<HashSet<String>>>,
    generation: u64,
    /// `None` if the key does not exist, has been removed, or is suspended.
    key: Option<Arc<NamedKey>>,
    is_suspended: bool,
    session: Option<Arc<ParsedSession>>,
    /// The key that assumed this identity's key as a role. Only set if its permission to do so
    /// depends on the current time.
    timed_assumer: Option<Arc<NamedKey>>,
    /// The keys that other nodes assign to the same FUSE user. Each must allow a request too.
    further: Vec<Arc<Identity>>,
}

/// The session of temporary credentials, with its policy parsed.
#[derive(Debug)]
struct ParsedSession {
    session: Session,
    /// The session policy, which further restricts the permissions.
    policy: Option<Policy>,
}

/// How an identity was authenticated.
#[derive(Debug, Clone)]
enum AuthMethod {
    Credentials(Credentials),
    Name(Arc<str>),
    /// Temporary credentials derived from an owner's credentials.
    Owner,
}

impl NamedKey {
    /// Parses the key's policy. If the policy can't be parsed because a newer release wrote it, all
    /// of the key's requests are denied.
    fn new(name: &str, record: &Arc<KeyRecord>) -> Arc<Self> {
        let policy = record.policy.as_ref().map(|text| Policy::parse(text, name, name)).transpose();
        let policy = policy.map(Option::unwrap_or_default).unwrap_or_else(|error| {
            tracing::error!(
                name,
                %error,
                "failed to parse the key's policy; this node denies all of its requests"
            );
            Policy::deny_all("a policy that this release can't read")
        });
        Arc::new(Self {
            name: name.into(),
            record: Arc::clone(record),
            policy,
            requests: record.limits.requests_per_second.map(RateLimiter::new),
            bytes: record.limits.bytes_per_second.map(RateLimiter::new),
        })
    }

    /// Returns the key's current credentials.
    pub fn credentials(&self) -> &Credentials {
        &self.record.credentials
    }

    /// Evaluates this key's policy for an STS action on the key `role`.
    pub fn authorize_sts(
        &self,
        action: &str,
        role: &str,
        context: &RequestContext,
        now: UnixMillis,
    ) -> PolicyDecision {
        let mount = &format!("{ROLE}{role}");
        self.policy.authorize(&AccessRequest { action, mount, scope: Scope::Mount }, context, now)
    }

    /// Returns whether this key would still be allowed to obtain `session` for the key `role`.
    fn may_still_assume(&self, role: &str, session: &Session, now: UnixMillis) -> bool {
        let context = RequestContext {
            address: session.assumed_by.as_ref().and_then(|(_, address)| *address),
            transport: Transport::for_listener(session.assumed_over_tls),
            ..RequestContext::default()
        };
        self.authorize_sts(action::ASSUME, role, &context, now).allowed
    }
}

impl Identity {
    /// Returns the identity's named key, if it exists.
    pub fn key(&self) -> Option<&NamedKey> {
        self.key.as_deref()
    }

    /// Returns the key's name, or an empty string if there is no key.
    pub fn name(&self) -> &str {
        self.key().map_or("", |key| &key.name)
    }

    /// Returns the session, if the caller uses temporary credentials.
    pub fn session(&self) -> Option<&Session> {
        self.session.as_ref().map(|parsed| &parsed.session)
    }

    /// Returns whether the session, or the grace period of rotated credentials, has expired.
    pub fn is_expired(&self, now: UnixMillis) -> bool {
        let previous = self.key().and_then(|key| key.record.former.as_ref());
        let previous = previous.filter(
            |(old, _)| matches!(&self.auth_method, AuthMethod::Credentials(own) if own == old),
        );
        previous.is_some_and(|(_, until)| now >= *until)
            || self.session().is_some_and(|it| now >= it.until)
            || self.has_lapsed(now)
    }

    /// Returns whether a date condition has revoked the assuming key's permission to assume this
    /// key.
    fn has_lapsed(&self, now: UnixMillis) -> bool {
        let assumed = self.timed_assumer.as_ref().zip(self.session());
        assumed
            .is_some_and(|(assumer, session)| !assumer.may_still_assume(self.name(), session, now))
    }

    /// Returns whether decisions can change over time without a key change, and so must not be
    /// cached.
    pub fn depends_on_time(&self) -> bool {
        self.timed_assumer.is_some() || self.policies().any(Policy::depends_on_time)
    }

    /// Returns the mount name and the environment with which to evaluate policies for a request to
    /// `mount`. For a snapshot, the source mount's name is returned.
    fn environment<'a>(
        &self,
        mount: &'a str,
        context: &'a RequestContext,
    ) -> (&'a str, PolicyEnvironment<'a>) {
        let origin = self.origin(mount);
        let now = if self.depends_on_time() { self.clock.now() } else { UnixMillis::default() };
        let token_issued = self.session().map(Session::issue_time);
        let snapshot = (origin != mount).then_some(mount);
        (origin, PolicyEnvironment { context, now, token_issued, snapshot })
    }

    /// Authorizes a request. If `store_decides` is set, the key's policy does not have to contain a
    /// matching Allow, but an explicit Deny still applies.
    pub fn authorize(
        &self,
        request: &AccessRequest<'_>,
        context: &RequestContext,
        store_decides: bool,
    ) -> PolicyDecision {
        if request.scope.key().contains(SNAPSHOTS) {
            return PolicyDecision {
                allowed: false,
                statement: Some("the place of snapshots".into()),
            };
        }
        if is_path(request.mount) && matches!(request.scope, Scope::Listing(..)) {
            let authorize = |it: &AccessRequest<'_>| self.authorize(it, context, store_decides);
            let decision = self.as_listing_of_bucket(request, authorize);
            return decision.unwrap_or_else(|| self.authorize_listing_of_root());
        }
        let mut further =
            self.further.iter().map(|it| it.authorize(request, context, store_decides));
        if let Some(denial) = further.find(|it| !it.allowed) {
            return denial;
        }
        let (mount, environment) = self.environment(request.mount, context);
        let request = &AccessRequest { mount, ..*request };
        let decision = match (&self.auth_method, self.key()) {
            (AuthMethod::Owner, _) => PolicyDecision::allow("owner"),
            (_, None) => PolicyDecision {
                allowed: false,
                statement: self
                    .is_suspended
                    .then(|| "this node is cut off from its cluster".into()),
            },
            _ if self.has_lapsed(environment.now) => PolicyDecision::default(),
            (_, Some(key)) => match key.policy.evaluate(request, environment) {
                decision if store_decides && !decision.is_explicit_deny() => {
                    PolicyDecision::allow("store")
                }
                decision => decision,
            },
        };
        match self.session_policy() {
            Some(policy) if decision.allowed => policy.evaluate(request, environment),
            _ => decision,
        }
    }

    /// Returns the source mount if `mount` is a snapshot, and `mount` itself otherwise.
    pub fn origin<'a>(&self, mount: &'a str) -> &'a str {
        let is_snapshot = || self.snapshots.read().contains(mount);
        SnapshotName::origin_in(mount).filter(|_| is_snapshot()).unwrap_or(mount)
    }

    fn session_policy(&self) -> Option<&Policy> {
        self.session.as_ref()?.policy.as_ref()
    }

    fn policies(&self) -> impl Iterator<Item = &Policy> {
        let keys = self.key().into_iter().chain(self.further.iter().filter_map(|it| it.key()));
        keys.map(|key| &key.policy).chain(self.session_policy())
    }

    /// Returns whether the identity may access anything below `directory`, which is empty or ends
    /// with `/`.
    pub fn has_access_below(&self, mount: &str, directory: &str, context: &RequestContext) -> bool {
        if is_path(mount) {
            return match in_bucket(self.origin(mount), directory) {
                Some((bucket, directory)) => self.has_access_below(bucket, &directory, context),
                None => self.is_in_force(),
            };
        }
        let (mount, environment) = self.environment(mount, context);
        self.is_in_force()
            && self.policies().all(|it| it.has_access_below(mount, directory, environment))
    }

    /// Returns whether the identity's keys exist, and may be used now.
    fn is_in_force(&self) -> bool {
        (self.key.is_some() || matches!(self.auth_method, AuthMethod::Owner))
            && self.further.iter().all(|it| it.key.is_some())
            && !(self.timed_assumer.is_some() && self.has_lapsed(self.clock.now()))
    }

    /// Returns whether an authorized listing could contain names that must be hidden from this
    /// identity.
    pub fn hides_some(&self, listing: &AccessRequest<'_>) -> bool {
        if is_path(listing.mount) {
            return self.as_listing_of_bucket(listing, |it| self.hides_some(it)).unwrap_or(true);
        }
        let request = &AccessRequest { mount: self.origin(listing.mount), ..*listing };
        let mut hidden = self.policies().flat_map(|it| it.hidden(request, Some(listing.mount)));
        hidden.any(|it| it.matches_some_from(listing.scope.key()))
    }

    /// Returns whether `name` must be hidden from this identity in `listing`.
    pub fn hides(&self, listing: &AccessRequest<'_>, name: &str, context: &RequestContext) -> bool {
        if is_path(listing.mount) {
            return self.hides_by_path(listing, name, context);
        }
        let (mount, environment) = self.environment(listing.mount, context);
        let delimiter = listing.scope.delimiter();
        let request =
            &AccessRequest { mount, scope: Scope::Listing(Some(name), delimiter), ..*listing };
        self.policies().any(|it| {
            it.hidden(request, environment.snapshot).any(|it| it.matches(name))
                && !it.evaluate(request, environment).allowed
        })
    }

    /// Returns whether `listing` shows only the names that a policy spells out, as it does in the
    /// directories above that of a team.
    pub fn hides_others(&self, listing: &AccessRequest<'_>, context: &RequestContext) -> bool {
        self.hides(listing, &format!("{}{}", listing.scope.key(), char::MAX), context)
    }

    /// Returns the limits of the identity's key.
    pub fn limits(&self) -> Limits {
        self.key().map(|key| key.record.limits).unwrap_or_default()
    }

    /// Charges one request to the rate limit, and returns how long the request must wait.
    ///
    /// Fails with `Exhausted` if the wait would exceed `max_wait`.
    pub fn throttle_request(&self, clock: &Clock, max_wait: Duration) -> Result<Duration> {
        let Some((key, rate)) = self.key().zip(self.limits().requests_per_second) else {
            return Ok(Duration::ZERO);
        };
        let limiter = key.requests.as_ref();
        limiter.and_then(|it| it.reserve(1, clock.elapsed(), max_wait)).ok_or_else(|| {
            Error::exhausted(format!(
                "the key {} is limited to {rate} requests per second; reduce the request rate",
                key.name
            ))
        })
    }

    /// Charges `bytes` to the bandwidth limit, and returns how long the transfer must wait.
    pub fn throttle_bytes(&self, clock: &Clock, bytes: u64) -> Duration {
        let limiter = self.key().and_then(|key| key.bytes.as_ref());
        limiter.and_then(|it| it.reserve(bytes, clock.elapsed(), Duration::MAX)).unwrap_or_default()
    }
}

/// Identities are compared by address.
impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Identity {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secret::generate_credentials;

    #[test]
    fn unparsable_policy_denies_even_with_delegated_authorization() {
        let record = Arc::new(KeyRecord {
            unknown: serde_json::Map::new(),
            credentials: generate_credentials().unwrap(),
            former: None,
            is_admitted: false,
            policy: Some(r#"{"Statement": [], "Unknown": "yet"}"#.to_owned()),
            limits: Limits::default(),
        });
        let rights = AccessControl::default();
        rights.set([("ana", &record)].into_iter());
        let request = AccessRequest { action: action::GET, mount: "lake", scope: Scope::File("a") };
        assert!(
            rights
                .named_identity("ana")
                .authorize(&request, &Default::default(), true)
                .is_explicit_deny()
        );
    }
}
