//! Gives a client the groups and the session of the lost client that it continues.
use bytes::Bytes;
use tokio::time::Instant;

use super::EventLoop;
use crate::error_log::PhpErrorKind;
use crate::request::{ClientChange, PhpQuery};
use crate::resume::{LostClient, Withdrawal};
use crate::roster::FAILURE_TIMEOUT;
use orbweb_config::Resume;
use orbweb_php::EMPTY_ARRAY;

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

    pub(super) fn restore(&mut self, id: u32, lost: LostClient) {
        // A login that has joined another room is another page.
        if !self.directory.groups(id).all(|own| lost.groups.iter().any(|it| **it == **own)) {
            return;
        }
        let Some(groups) = lost.remaining_groups() else { return };

        for group in groups {
            let recent = &self.resumption.lost.withdrawals;
            if !Withdrawal::of_member(id, group).iter().any(|it| recent.contains(it)) {
                self.change_client(id, ClientChange::Join(group));
            }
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
}
