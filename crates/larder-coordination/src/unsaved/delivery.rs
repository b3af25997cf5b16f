// SPDX-License-Identifier: Apache-2.0
//! Makes this node's lists, and keeps the copies of all lists up to date.
//!
//! One message carries them all. Open files go by way of the arbiter, so that they cost a node one
//! message a second. Directories go straight to all members, because a promise rests on them. A
//! node that neither queues nor has a stranded change has none, and sends none.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::{join_all, join3};
use larder_client::{Filesystem, directory_part};
use larder_core::{
    Path, Result,
    background::spawn_service_on,
    request::{Wait, waiting},
};
use tokio::runtime;

use super::{
    exchange::UnsavedExchange,
    messages::{ANYWHERE, LIST_BYTES_MAX, List, ListKind, ListsReply, UnsavedMessage, Wanted},
};

/// How often a node repeats its lists.
const LIST_INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Shorter, because the first calls of a new process wait for it.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

impl UnsavedExchange {
    /// Asks each node once for the directories that it knows of. Returns whether any has answered.
    pub async fn catch_up(self: &Arc<Self>) -> bool {
        let mut asked = self.catch_up_turn.lock().await;
        let mut new = self.members.live_peers();
        new.retain(|node| !asked.contains(node));
        // This ends the list of a previous process, even if this one never has an open file.
        let none = List::partial(self.node(), ListKind::OpenFiles, self.first_revision, [].into());
        let message = &self.message(vec![none.complete_if(true)], Wanted::AllDirectories);
        let ask = async |node| self.send(node, message, CATCH_UP_TIMEOUT).await.ok().map(|()| node);
        let answered = join_all(new.into_iter().map(ask)).await;
        asked.extend(answered.into_iter().flatten());
        !asked.is_empty()
    }

    pub(super) async fn catch_up_if_new(self: &Arc<Self>) {
        if self.members.now() < self.catch_up_end {
            waiting(Wait::Peer, self.catch_up()).await;
        }
    }

    /// Adds a directory to the queues that `peers` know of, and returns whether each has replied.
    pub(super) async fn announce(self: &Arc<Self>, peers: BTreeSet<u64>, uri: &str) -> bool {
        let uris = [uri.to_owned()].into();
        let list = List::partial(self.node(), ListKind::Queues, self.next_revision(), uris);
        self.send_to_all(peers, &self.message(vec![list], Wanted::Nothing)).await
    }

    /// Sends this node's directories to all members, if they have changed or are due again.
    pub(super) async fn publish(self: &Arc<Self>) {
        self.own.lock().request_publication();
        let _turn = self.publishing_turn.lock().await;
        // One publication serves all calls that have waited for their turn.
        let Some(is_due) = self.own.lock().begin_publication() else { return };
        let [queues, stranded] = self.own_directories().await;
        let has_changed = self.own.lock().replace_stranded(&stranded.uris);
        if is_due || has_changed {
            self.start_delivery(&runtime::Handle::current());
            let message = self.message(vec![queues, stranded], Wanted::Nothing);
            self.send_to_all(self.members.responding(), &message).await;
        }
    }

    /// Returns the lists of this node's queues, and of its stranded changes.
    pub(super) async fn own_directories(&self) -> [List; 2] {
        let revision = self.next_revision();
        let list = |kind, uris| List::partial(self.node(), kind, revision, uris);
        let filesystem = self.filesystem();
        // Before the losses are read, because a change becomes one while its directory is open.
        let queues = self.own.lock().listed().cloned().collect();
        let queues = list(ListKind::Queues, queues).complete_if(filesystem.is_some());
        let found = match filesystem {
            Some(filesystem) => stranded_directories(&filesystem).await,
            None => vec![None],
        };
        // A change whose directory is unknown may be in any that was listed earlier.
        let is_complete = found.iter().all(Option::is_some);
        let mut stranded = BTreeSet::from_iter(found.into_iter().flatten());
        if stranded.iter().map(String::len).sum::<usize>() > LIST_BYTES_MAX {
            stranded = [ANYWHERE.to_owned()].into();
        }
        [queues, list(ListKind::Stranded, stranded).complete_if(is_complete)]
    }

    /// Takes in the lists of a request or a reply.
    pub(super) fn receive(self: &Arc<Self>, sender: u64, lists: Vec<List>) {
        if lists.iter().any(|it| !it.uris.is_empty()) {
            self.start_delivery(&runtime::Handle::current());
        }
        let appeared = self.table.write().apply(sender, lists, self.members.now());
        self.tell_hosts(&appeared);
    }

    pub(super) async fn lists_for(&self, asker: u64, wanted: Wanted) -> ListsReply {
        let lists = match wanted {
            Wanted::Nothing => Vec::new(),
            Wanted::FilesAfter(known) => {
                return self.table.read().relay_files(asker, known, self.members.now());
            }
            Wanted::OwnDirectories => self.own_directories().await.into(),
            Wanted::AllDirectories => {
                let own = self.own_directories().await;
                let others = self.table.read().relay_directories(self.members.now());
                own.into_iter().chain(others).collect()
            }
        };
        ListsReply { lists, position: None }
    }

    pub(super) fn set_responding(&self, node: u64, is_responding: bool) {
        let revived = self.table.write().set_responding(node, is_responding, self.members.now());
        self.tell_hosts(&revived);
    }

    /// Ends the expired lists of the nodes that have left or were forgotten, and returns those
    /// nodes.
    pub(super) fn drop_former_members(&self) -> BTreeSet<u64> {
        let roster = self.members.environment.host.roster();
        let now = self.members.now();
        // A node that has just started may not know all members yet.
        if roster.is_isolated || now < self.catch_up_end {
            return BTreeSet::new();
        }
        let members = BTreeSet::from_iter(roster.nodes);
        self.table.write().remove_expired(|node| !members.contains(&node), now)
    }

    pub(super) fn start_delivery(self: &Arc<Self>, runtime: &runtime::Handle) {
        if !self.is_delivering.swap(true, Ordering::SeqCst) {
            spawn_service_on(runtime, Arc::clone(self).deliver());
        }
    }

    async fn deliver(self: Arc<Self>) {
        let mut has_listed_files = false;
        let mut due = self.members.now() + LIST_INTERVAL;
        loop {
            self.members.sleep(due.saturating_sub(self.members.now())).await;
            due = self.members.now() + LIST_INTERVAL;
            self.sweep_queues();
            self.resolve_lost_record();
            self.check_holders();
            let files = self.exchange_files(&mut has_listed_files);
            join3(files, self.publish_if_listed(), self.review()).await;
        }
    }

    pub(super) async fn publish_if_listed(self: &Arc<Self>) {
        if !self.own.lock().is_empty() {
            self.publish().await;
        }
    }

    /// Asks the failure detector about each holder.
    fn check_holders(&self) {
        let holders = self.table.read().holders();
        if holders.is_empty() {
            return;
        }
        let responding = self.members.responding();
        holders.iter().for_each(|it| self.set_responding(*it, responding.contains(it)));
        if !holders.is_subset(&responding) {
            self.drop_former_members();
        }
    }

    /// Sends the arbiter this node's open files, and gets the changes to those of the others.
    /// Without a writable mount, it only ends the list that the arbiter may still have.
    async fn exchange_files(self: &Arc<Self>, has_listed_files: &mut bool) {
        let revision = self.next_revision();
        let lists: Vec<_> = self.hosts().iter().filter_map(|it| it.open_files()).collect();
        if lists.is_empty() && !*has_listed_files {
            return;
        }
        let mut bytes = 0;
        let fitting = lists.into_iter().flatten().take_while(|uri| {
            bytes += uri.len();
            bytes <= LIST_BYTES_MAX
        });
        let list = List::partial(self.node(), ListKind::OpenFiles, revision, fitting.collect());
        let has_files = !list.uris.is_empty();
        let wanted = Wanted::FilesAfter(self.table.read().followed());
        let message = self.message(vec![list.complete_if(true)], wanted);
        match self.send(self.members.arbiter(), &message, CALL_TIMEOUT).await {
            Ok(()) => *has_listed_files = has_files,
            Err(error) => {
                *has_listed_files |= has_files;
                tracing::debug!(%error, "cannot learn which files other nodes are writing");
            }
        }
    }

    /// Asks for the directories that their holders no longer repeat. This node may have missed the
    /// last list, and a holder that has restarted does not know what it must withdraw.
    async fn review(self: &Arc<Self>) {
        let holders = self.table.read().due_for_review(self.members.now());
        self.send_to_all(holders, &self.message(Vec::new(), Wanted::OwnDirectories)).await;
    }

    fn message(&self, lists: Vec<List>, wanted: Wanted) -> UnsavedMessage {
        UnsavedMessage::ExchangeLists { sender: self.node(), lists, wanted }
    }

    /// Returns whether each of `nodes` has replied.
    async fn send_to_all(self: &Arc<Self>, nodes: BTreeSet<u64>, message: &UnsavedMessage) -> bool {
        let sent = nodes.into_iter().map(|node| self.send(node, message, CALL_TIMEOUT));
        join_all(sent).await.iter().all(Result::is_ok)
    }

    async fn send(
        self: &Arc<Self>,
        node: u64,
        message: &UnsavedMessage,
        timeout: Duration,
    ) -> Result<()> {
        let reply = self.members.call(node, message, timeout).await;
        let ListsReply { lists, position } =
            reply.inspect_err(|_| self.set_responding(node, false))?;
        if let Some(position) = position {
            self.table.write().follow(position);
        }
        self.receive(node, lists);
        Ok(())
    }

    fn tell_hosts(&self, uris: &[String]) {
        if uris.is_empty() {
            return;
        }
        for host in self.hosts() {
            uris.iter().for_each(|uri| host.on_listed(uri));
        }
    }
}

/// Returns the URI of the directory of each stranded change, or `None` where that is unknown.
async fn stranded_directories(filesystem: &Filesystem) -> Vec<Option<String>> {
    let Ok(changes) = filesystem.stranded_changes().await else { return vec![None] };
    let directory = |path: Path| {
        let uri = filesystem.mount(&path.mount).ok()?.store_uri(&path.key);
        Some(directory_part(uri.trim_end_matches('/')).to_owned())
    };
    changes.into_iter().map(|change| directory(change.path?)).collect()
}
