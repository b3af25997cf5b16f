// SPDX-License-Identifier: Apache-2.0
//! Ends a server that leaves its mount and its listeners to a successor.
//!
//! The successor must cope with a crash anyway, so no step here is essential, and each has a short
//! time limit. Programs on the mount are served until the last steps. Only on a kernel that cannot
//! resend their requests does the handover wait for a store.

use std::time::Duration;

use futures::FutureExt;
use tokio::{task::JoinSet, time::timeout};

use super::{
    components::ServerComponents,
    front_ends::FrontEnds,
    signals::{Ending, ShutdownSignals},
    takeover::detach_all,
};

/// How long to wait for the state of jobs, the cache and the access log to reach the disk.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long to wait for a keeper that is being replaced.
const KEEPER_WAIT_MAX: Duration = Duration::from_secs(5);

/// Hands over, and returns `ending`, or `Stop` if the server was told to stop meanwhile. The
/// process must then exit or exec without running destructors, which would undo work under way.
pub(super) async fn hand_over(
    ending: Ending,
    mut front_ends: FrontEnds,
    components: ServerComponents,
    cluster: Option<JoinSet<()>>,
    signals: &mut ShutdownSignals,
) -> Ending {
    tracing::info!("handing over to the next server");
    let keeper = front_ends.keeper.clone();
    if let Some(mount) = &front_ends.fuse {
        tokio::select! {
            biased;
            () = async {
                // Nobody has promised that a successor will come.
                if ending == Ending::KeepMount
                    && let Err(failure) = front_ends.end_write_back().await
                {
                    tracing::warn!("{}", failure.message);
                }
                mount.front_end.wait_for_long_changes().await;
            } => {}
            () = signals.next() => {
                front_ends.begin_shutdown();
                _ = super::stop(front_ends, components, cluster, signals).await;
                return Ending::Stop;
            }
        }
    }
    if ending == Ending::HandOver
        && let Err(error) = tokio::task::block_in_place(|| keeper.prepare_handover())
    {
        tracing::warn!(%error, "clients will notice this restart");
    }
    let _ = timeout(FLUSH_WAIT_MAX, components.jobs.close(false)).await;
    front_ends.drain().await;
    let mountpoint = front_ends.hand_over_mount().await;
    drop(cluster);
    let _ = timeout(FLUSH_WAIT_MAX, components.flush()).await;
    std::mem::forget(front_ends);
    // If that keeper has stopped meanwhile, nobody else would remove the mount.
    let is_kept =
        || ending != Ending::KeepMount || keeper.wait_for_separate(false, KEEPER_WAIT_MAX);
    if signals.next().now_or_never().is_none() && tokio::task::block_in_place(is_kept) {
        return ending;
    }
    tokio::task::block_in_place(|| {
        keeper.release();
        mountpoint.as_deref().map(detach_all)
    });
    Ending::Stop
}
