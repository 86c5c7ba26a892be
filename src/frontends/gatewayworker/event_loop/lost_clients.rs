//! Gives a user's new client the groups and the session of the one that was lost with its node. The backup node has
//! those; see [`LostClients`](crate::backup::LostClients).
use std::collections::BTreeSet;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::EventLoop;
use super::backup::RESPONSE_TIMEOUT;
use super::rpc::NodeRpc;
use crate::backup::{ClientBackup, ClientRef};
use crate::envelope::{Envelope, ResumeMessage};
use crate::error_log::PhpErrorKind;
use crate::request::{ClientChange, PhpQuery};
use crate::roster::{FAILURE_TIMEOUT, Standing};
use orbweb_config::Resume;
use orbweb_php::EMPTY_ARRAY;
use orbweb_protocol::ids::Incarnation;
use orbweb_runtime::tasks;

/// A lost session that the client's worker may not have seen yet. A worker writes the whole `$_SESSION` after its
/// callback, so the login would erase the restored keys.
pub(super) struct RestoredSession {
    session: Bytes,
    /// Whether an event has carried it. The worker then queries the session before its callback.
    pub(super) is_sent: bool,
    /// A worker that is new to the client sends no such query.
    expires_at: Instant,
}

impl EventLoop {
    pub(super) fn resumes_sessions(&self) -> bool {
        self.settings.resume == Resume::Sessions
    }

    /// Notifies all nodes of a client's new user. Any of them may have that user's lost client.
    pub(super) fn announce_login(&mut self, id: u32) {
        if let Some(client) = self.clients.by_id.get_mut(&id) {
            client.restored = None;
        }

        let Some(user) = self.directory.user(id).map(|user| Bytes::copy_from_slice(user)) else {
            return;
        };
        let nodes: Vec<_> = self.roster.nodes(Standing::Suspected).collect();
        for (node, _) in nodes {
            self.send_resume(node, ResumeMessage::Login { client: id, user: user.clone() });
        }
    }

    /// Leaves the state of a client at the backup node, before this node closes it in a drain.
    pub(super) fn hand_over_client(&mut self, id: u32) {
        if let Some(client) = self.clients.by_id.get(&id)
            && self.directory.user(id).is_some()
            && let Some(node) = self.roster.cluster().backup_node(self.local_node)
        {
            let backup = client.to_backup(&self.directory, &self.settings);
            self.send_resume(node, ResumeMessage::Drained(backup));
        }
    }

    /// Passes on the clients of other nodes whose users haven't returned, as in a rolling restart.
    pub(super) fn hand_over_lost_clients(&mut self) {
        let Some(node) = self.roster.cluster().backup_node(self.local_node) else { return };
        for lost in std::mem::take(&mut self.backups.lost).into_clients() {
            self.send_resume(node, ResumeMessage::Drained(lost));
        }
    }

    /// Takes the last client of each user from the backups of nodes that have just failed.
    pub(super) fn collect_lost_clients(&mut self) {
        self.backups.lost.expire(Instant::now());

        let mut users = BTreeSet::new();
        for (node, client) in self.backups.store.newly_lost().into_iter().rev() {
            if users.insert(client.user().cloned()) {
                self.handle_loss(node, self.roster.has_exited(node), client);
            }
        }
    }

    pub(super) fn handle_resume(&mut self, from: Incarnation, message: ResumeMessage) {
        match message {
            ResumeMessage::Login { client, user } => {
                let login = ClientRef { node: from, id: client };
                if let Some(lost) = self.backups.lost.handle_login(user, login, Instant::now()) {
                    self.send_resume(from, ResumeMessage::Restore { client, lost });
                }
            }
            ResumeMessage::Drained(lost) => self.handle_loss(from, true, lost),
            ResumeMessage::Restore { client, lost } => self.restore(client, lost),
        }
    }

    fn handle_loss(&mut self, node: Incarnation, has_exited: bool, lost: ClientBackup) {
        let Some(user) = lost.user().cloned() else { return };
        let now = Instant::now();
        match self.backups.lost.successor(&user, node, has_exited, now) {
            Some(ClientRef { node, id }) => {
                self.send_resume(node, ResumeMessage::Restore { client: id, lost })
            }
            None => self.backups.lost.keep(user, lost, now + self.settings.session_ttl),
        }
    }

    fn restore(&mut self, id: u32, lost: ClientBackup) {
        if self.directory.user(id).map(|user| &**user) != lost.user().map(|user| &**user) {
            // That login has ended. This node hears of the next one, too.
            if let Some(user) = lost.user().cloned() {
                self.backups.lost.keep(user, lost, Instant::now() + self.settings.session_ttl);
            }
            return;
        }

        for group in lost.groups() {
            self.change_client(id, ClientChange::Join(group));
        }
        if let Some(client) = self.clients.by_id.get_mut(&id)
            && !lost.session.is_empty()
        {
            let expires_at = Instant::now() + FAILURE_TIMEOUT;
            client.restored = Some(Box::new(RestoredSession {
                session: lost.session,
                is_sent: false,
                expires_at,
            }));
            self.add_restored_keys(id);
        }
    }

    /// Adds the keys of a restored session that the client's own lacks.
    pub(super) fn add_restored_keys(&mut self, id: u32) {
        let Some(client) = self.clients.by_id.get_mut(&id) else { return };
        client.restored.take_if(|restored| Instant::now() >= restored.expires_at);
        let Some(restored) = &client.restored else { return };

        let own = Some(self.directory.session(id)).filter(|own| !own.is_empty());
        let merged = orbweb_php::replace(&restored.session, own.unwrap_or(EMPTY_ARRAY));
        if own.zip(merged.as_ref().ok()).is_some_and(|(own, merged)| own.len() == merged.len()) {
            // The worker has set all keys itself, so it would send no query, and a logout would bring them back.
            client.restored = None;
            return;
        }

        let result = merged
            .map_err(Into::into)
            .and_then(|session| self.directory.change(id, ClientChange::SetSession(&session)));
        match result {
            Ok(()) => self.backup_updates.mark_dirty(id),
            Err(error) => {
                self.php_connections
                    .errors
                    .record(PhpErrorKind::InvalidCommand, None, || error.to_string())
            }
        }
    }

    /// Notices when a worker reads a restored session. From then on, it can delete keys.
    pub(super) fn observe_query(&mut self, query: &PhpQuery<'_>) {
        if let PhpQuery::Session(id) = query
            && let Some(client) = self.clients.by_id.get_mut(id)
        {
            client.restored.take_if(|restored| restored.is_sent);
        }
    }

    fn send_resume(&mut self, to: Incarnation, message: ResumeMessage) {
        if to == self.local_node {
            return self.handle_resume(to, message);
        }
        tasks::local::spawn_background(
            "GatewayWorker resume",
            send_until_answered(self.rpc.clone(), to, message),
        );
    }
}

/// Gives up when the receiver would count as failed.
async fn send_until_answered(rpc: NodeRpc, to: Incarnation, message: ResumeMessage) {
    let started_at = Instant::now();
    while started_at.elapsed() < FAILURE_TIMEOUT {
        let retry_at = Instant::now() + RESPONSE_TIMEOUT;
        let response =
            rpc.request(to, |request_id| Envelope::Resume { request_id, message: message.clone() });
        if let Ok(Some(_)) = timeout_at(retry_at, response).await {
            return;
        }
        sleep_until(retry_at).await;
    }
}
