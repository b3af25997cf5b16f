// SPDX-License-Identifier: Apache-2.0
//! The current set of named access keys, from which callers are resolved to identities.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use larder_core::{Clock, Credentials, Result, SnapshotName, UnixMillis};
use parking_lot::{Mutex, RwLock};

use super::{AuthMethod, Identity, NamedKey, ParsedSession};
use crate::{Policy, key_store::KeyRecord, session::Session};

/// The named keys whose permissions apply to callers who do not sign requests. If no default key is
/// configured for a caller, that caller has full access.
#[derive(Debug, Default)]
pub struct DefaultKeys {
    /// The key for unsigned S3 requests.
    pub anonymous: Option<String>,
    /// The key for programs that use the FUSE mount.
    pub mount: Option<String>,
    /// Keys for users of the FUSE mount, by uid. If this map is not empty, a user with no
    /// applicable key is denied everything.
    pub users: BTreeMap<u32, String>,
}

/// The names of the keys that the nodes of a cluster assign to each uid.
pub(crate) type UserKeys = BTreeMap<u32, Vec<String>>;

/// The current named keys and owner credentials. Resolves callers to identities.
#[derive(Debug)]
pub struct AccessControl {
    clock: Clock,
    keys: RwLock<Arc<KeySet>>,
    generation: AtomicU64,
    default_keys: OnceLock<DefaultKeys>,
    cluster_users: RwLock<UserKeys>,
    /// Whether `cluster_users` has any, so that an unrestricted mount takes no lock.
    has_cluster_users: AtomicBool,
    snapshots: Arc<RwLock<HashSet<String>>>,
    /// Held while the next generation is built.
    editing: Mutex<()>,
}

#[derive(Debug, Clone, Default)]
struct KeySet {
    owners: Vec<Credentials>,
    generation: u64,
    /// Whether the keys may have been revoked without this node's knowledge.
    is_suspended: bool,
    by_name: HashMap<Arc<str>, Arc<NamedKey>>,
    by_access_key: HashMap<Arc<str>, Arc<NamedKey>>,
}

impl Default for AccessControl {
    fn default() -> Self {
        Self::new(Clock::system())
    }
}

impl AccessControl {
    /// Creates an empty key set. Date conditions are evaluated against `clock`.
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            keys: RwLock::default(),
            generation: AtomicU64::default(),
            default_keys: OnceLock::new(),
            cluster_users: RwLock::default(),
            has_cluster_users: AtomicBool::default(),
            snapshots: Arc::default(),
            editing: Mutex::default(),
        }
    }

    fn keys(&self) -> Arc<KeySet> {
        Arc::clone(&self.keys.read())
    }

    /// Replaces all named keys.
    pub(crate) fn set<'a>(&self, records: impl Iterator<Item = (&'a str, &'a Arc<KeyRecord>)>) {
        self.edit(|previous| {
            let mut keys = KeySet {
                owners: previous.owners.clone(),
                is_suspended: previous.is_suspended,
                ..KeySet::default()
            };
            for (name, record) in records {
                let same = previous.by_name.get(name).filter(|it| it.record == *record).cloned();
                let key = same.unwrap_or_else(|| NamedKey::new(name, record));
                keys.by_access_key.extend(
                    record.all_credentials().map(|it| (it.access_key_id.clone(), key.clone())),
                );
                keys.by_name.insert(key.name.clone(), key);
            }
            keys
        });
    }

    fn edit(&self, next: impl FnOnce(&KeySet) -> KeySet) {
        let _guard = self.editing.lock();
        let previous = self.keys();
        let keys = KeySet { generation: previous.generation + 1, ..next(&previous) };
        for key in keys.owners.iter().filter_map(|it| keys.by_access_key.get(&it.access_key_id)) {
            tracing::warn!(
                name = &*key.name,
                "this key's credentials are also in s3.credentials_files and would gain full \
                 access if the key were removed; remove them from there"
            );
        }
        *self.keys.write() = Arc::new(keys);
        self.generation.fetch_add(1, Ordering::Release);
    }

    /// Denies all requests of named keys, or honours them again.
    pub fn set_suspended(&self, is_suspended: bool) {
        if self.is_suspended() == is_suspended {
            return;
        }
        self.edit(|previous| KeySet { is_suspended, ..previous.clone() });
        if is_suspended {
            tracing::warn!("refusing named keys until this node has reached its cluster");
        } else {
            tracing::info!("honouring named keys again");
        }
    }

    /// Returns whether this node has been cut off so long that its cluster may have forgotten it.
    pub fn is_suspended(&self) -> bool {
        self.keys.read().is_suspended
    }

    /// Registers a mounted snapshot, so that it is authorized like its origin.
    pub fn register_snapshot(&self, name: &SnapshotName) {
        let mount = name.mount_name().to_string();
        self.snapshots.write().insert(mount);
    }

    /// Returns the generation of the key set, which increases with every change.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Sets the keys for unsigned callers. Call it once, before serving requests.
    pub fn set_default_keys(&self, default_keys: DefaultKeys) {
        self.default_keys.get_or_init(|| default_keys);
    }

    /// Sets the owner (administrator) credentials, which have full access. A named key must not use
    /// the same credentials, because removing that key would then give its user full access.
    pub fn set_owners(&self, owners: Vec<Credentials>) {
        self.edit(|previous| KeySet { owners, ..previous.clone() });
    }

    /// Returns the owner credentials.
    pub fn owners(&self) -> Vec<Credentials> {
        self.keys().owners.clone()
    }

    /// Returns the keys that this node's configuration assigns to users, once it has been set.
    pub(crate) fn configured_users(&self) -> Option<&BTreeMap<u32, String>> {
        self.default_keys.get().map(|it| &it.users)
    }

    /// Replaces the keys that all nodes together assign to users.
    pub(crate) fn set_cluster_users(&self, users: UserKeys) {
        let mut current = self.cluster_users.write();
        self.has_cluster_users.store(!users.is_empty(), Ordering::Release);
        *current = users;
    }

    /// Returns whether any node of the cluster assigns a key to a user of the FUSE mount.
    pub fn has_cluster_users(&self) -> bool {
        self.has_cluster_users.load(Ordering::Acquire)
    }

    /// Returns whether this node's configuration gives users of the FUSE mount their own keys.
    pub fn has_per_user_keys(&self) -> bool {
        self.default_keys.get().is_some_and(|it| !it.users.is_empty())
    }

    /// Returns the identity of a FUSE user; `None` means full access.
    ///
    /// The key that this node's configuration selects applies, and so does each key that another
    /// node assigns to that user. Another node can therefore only take rights away.
    pub fn user_identity(&self, user: u32) -> Option<Arc<Identity>> {
        let DefaultKeys { mount, users, .. } = self.default_keys.get()?;
        let own = users.get(&user).or(mount.as_ref()).map(String::as_str);
        let own = own.or((!users.is_empty()).then_some(""));
        let cluster = self.has_cluster_users().then(|| self.cluster_users.read());
        let others = cluster.iter().filter_map(|it| it.get(&user)).flatten().map(String::as_str);
        let names = own.into_iter().chain(others.filter(|it| Some(*it) != own));
        let mut identities = names.map(|name| self.named_identity(name));
        Some(with_further(identities.next()?, identities.collect()))
    }

    /// Returns the identity for unsigned requests; `None` means full access.
    pub fn anonymous_identity(&self) -> Option<Arc<Identity>> {
        Some(self.named_identity(self.default_keys.get()?.anonymous.as_ref()?))
    }

    /// Returns the identity of the key `name`. It is denied everything while no such key exists.
    pub fn named_identity(&self, name: &str) -> Arc<Identity> {
        self.find(AuthMethod::Name(name.into()), None)
    }

    /// Returns the owner credentials with this access key.
    pub fn owner(&self, access_key: &str) -> Option<Credentials> {
        self.keys().owners.iter().find(|it| *it.access_key_id == *access_key).cloned()
    }

    /// Returns the credentials of the named key with this access key.
    pub fn credentials(&self, access_key: &str) -> Option<Credentials> {
        let keys = self.keys();
        let record = &keys.by_access_key.get(access_key)?.record;
        record.all_credentials().find(|it| *it.access_key_id == *access_key).cloned()
    }

    /// Returns the identity of a caller who signed a request. `credentials` are those of the named
    /// key that the caller used, either directly or through temporary credentials. Pass `None` if
    /// the temporary credentials were derived from owner credentials.
    ///
    /// Fails with `Invalid` if the session policy can't be parsed.
    pub fn signer_identity(
        &self,
        credentials: Option<Credentials>,
        session: Option<Session>,
    ) -> Result<Arc<Identity>> {
        let identity =
            self.find(credentials.map_or(AuthMethod::Owner, AuthMethod::Credentials), None);
        let Some(session) = session else { return Ok(identity) };
        let policy =
            session.policy.as_ref().map(|text| Policy::parse(text, identity.name(), "session"));
        let session = ParsedSession { session, policy: policy.transpose()? };
        Ok(self.find(identity.auth_method.clone(), Some(Arc::new(session))))
    }

    /// Resolves `identity` against the current keys. Returns `None` if they have not changed.
    pub fn refresh(&self, identity: &Identity) -> Option<Arc<Identity>> {
        let find = |it: &Identity| self.find(it.auth_method.clone(), it.session.clone());
        let further = || identity.further.iter().map(|it| find(it)).collect();
        (identity.generation < self.generation()).then(|| with_further(find(identity), further()))
    }

    fn find(&self, auth_method: AuthMethod, session: Option<Arc<ParsedSession>>) -> Arc<Identity> {
        let keys = self.keys();
        let key = match &auth_method {
            AuthMethod::Credentials(credentials) => keys
                .by_access_key
                .get(&credentials.access_key_id)
                .filter(|key| key.record.all_credentials().any(|it| it == credentials)),
            AuthMethod::Name(name) => keys.by_name.get(name),
            AuthMethod::Owner => None,
        };
        let assumed_by = session.as_ref().and_then(|parsed| {
            let (access_key, _) = parsed.session.assumed_by.as_ref()?;
            Some((&parsed.session, access_key))
        });
        let assumer = assumed_by.and_then(|(_, assumer)| keys.by_access_key.get(assumer));
        let timed_assumer = assumer.filter(|it| it.policy.depends_on_time()).cloned();
        let key = key.filter(|key| {
            timed_assumer.is_some()
                || assumed_by.is_none_or(|(session, _)| {
                    assumer.is_some_and(|it| {
                        it.may_still_assume(&key.name, session, UnixMillis::default())
                    })
                })
        });
        Arc::new(Identity {
            clock: self.clock.clone(),
            timed_assumer,
            auth_method,
            snapshots: Arc::clone(&self.snapshots),
            generation: keys.generation,
            key: key.filter(|_| !keys.is_suspended).cloned(),
            is_suspended: keys.is_suspended,
            session,
            further: Vec::new(),
        })
    }
}

/// Returns `identity`, restricted by the keys of `further` too.
fn with_further(mut identity: Arc<Identity>, further: Vec<Arc<Identity>>) -> Arc<Identity> {
    Arc::make_mut(&mut identity).further = further;
    identity
}
