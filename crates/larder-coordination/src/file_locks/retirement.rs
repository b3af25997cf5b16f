// SPDX-License-Identifier: Apache-2.0
//! Removes a register that lists no session. Tools that scan a whole directory at the store, such
//! as Polars and DuckDB, would take it for a file of the dataset.
//!
//! A store may ignore the condition of a removal. So the register first gets a placeholder, by a
//! conditional write. Nothing is granted under that before this node has answered a roll call,
//! which it does only after the removal, or before the removal's fence has expired.
//!
//! A new register waits 21 seconds for a member that is away. So a register stays until all members
//! respond, unless this node is the last one to stop.

use std::{sync::Arc, time::Duration};

use futures::future::try_join_all;
use larder_client::Presence;
use larder_core::{Fence, Result, background::spawn_service, fence};

use super::{
    notices::Notices,
    register::{LEASE, STORE_TIMEOUT, read},
    register_format::Register,
};
use crate::{
    environment::Environment,
    protocol::{Domain, NodeMessage, StoredObject, encode},
};

/// The pause between two attempts, and between two looks at the members.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const ATTEMPTS_MAX: u32 = 10;

/// Removes the register of `domain` once all members respond, if it is still empty then.
pub(crate) fn retire_soon(environment: &Arc<Environment>, domain: &Domain) {
    if !environment.retirements.pending.lock().insert(domain.root.clone()) {
        return;
    }
    let environment = Arc::clone(environment);
    let domain = domain.clone();
    spawn_service(async move {
        for _ in 0..ATTEMPTS_MAX {
            while !environment.host.presences().values().all(|it| *it == Presence::Responding) {
                environment.clock.sleep(RETRY_INTERVAL).await;
            }
            let Err(error) = retire(&environment, &domain).await else { break };
            tracing::debug!(%error, root = domain.root, "cannot remove the register of locks");
            // Each further attempt would leave a placeholder, which the next rename must wait for.
            if !error.is_transient() {
                return;
            }
            environment.clock.sleep(RETRY_INTERVAL).await;
        }
        environment.retirements.pending.lock().remove(&domain.root);
    });
}

/// Removes the register of `domain` now if it is empty, and all other members respond or none does.
pub(crate) async fn retire_before_exit(environment: &Environment, domain: &Domain) -> Result<()> {
    let presences = environment.host.presences();
    let responding = presences.values().filter(|it| **it == Presence::Responding).count();
    if responding == 0 || responding == presences.len() {
        retire(environment, domain).await?;
    }
    Ok(())
}

async fn retire(environment: &Environment, domain: &Domain) -> Result<()> {
    let Environment { host, clock, random, retirements, .. } = environment;
    let found = read(environment, domain).await?.filter(|(it, _)| it.sessions.is_empty());
    if let Some((register, _)) = &found {
        deliver(environment, &register.notices).await?;
    }
    // Another task may be removing it, and the process must not exit before that has ended.
    let _turn = retirements.turn.lock().await;
    let Some((_, version)) = found else { return Ok(()) };
    // As a lease does, this ends before anybody may evict the placeholder.
    let fence = Fence::new(clock.clone(), clock.since_boot() + LEASE);
    let content = encode(&Register::retired(random.next()));
    let write = host.write(domain, StoredObject::Register, content, Some(version));
    if !clock.within(STORE_TIMEOUT, fence::exempt(write)).await? {
        return Ok(());
    }
    let removal = fence.clone().scope(host.remove(domain, StoredObject::Register));
    let removed = clock.within(STORE_TIMEOUT, removal).await;
    fence.revoke();
    if removed.as_ref().is_err_and(|it| it.is_transient()) {
        clock.sleep(fence::REQUEST_DEADLINE).await;
    }
    removed
}

/// Has each node heed its notices now, because no later grant will carry them.
async fn deliver(environment: &Environment, notices: &Notices) -> Result<()> {
    let nodes = environment.host.roster().nodes.into_iter().chain([environment.host.node()]);
    let due = nodes.map(|node| (node, notices.for_node(node))).filter(|(_, it)| !it.is_empty());
    let calls = due.map(async |(node, notices)| {
        environment.call_node::<bool>(node, &NodeMessage::Heed(notices)).await
    });
    try_join_all(calls).await.map(drop)
}
