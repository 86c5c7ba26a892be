//! Records each connection of a user in the user's record, if the backend subscribes to connection events. The owner
//! compares the record with the clients that subscribe to the user's inbox. So the next owner also knows which
//! connections were reported to the backend, and reports when they have closed.
use std::collections::BTreeSet;

use super::node_state::SlotContext;
use super::presence::PresenceTracker;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::ClientId;
use orbweb_protocol::user::UserChange;
use orbweb_users::record::UserRecord;
use orbweb_users::subscribers::Subscribers;

/// The maximum number of connections in a user's record, including those that closed in the last few minutes. Further
/// ones aren't reported to the backend until there is capacity again.
const CONNECTIONS_MAX: usize = 512;

impl PresenceTracker<'_, '_> {
    /// Records the connections of a user that have opened or closed.
    pub(crate) fn sync_connections(&mut self, user: &Channel, cx: &mut SlotContext<'_>) {
        if !cx.node.app.tracks_connections(user) {
            return;
        }
        let subscribers = self.slot.state.subscribers.as_deref();
        let connected =
            subscribers.into_iter().flat_map(|it| it.present(user)).map(|info| info.client);
        let connected: BTreeSet<ClientId> = connected.collect();
        let record = self.slot.data().and_then(|data| data.user(user));
        let recorded: BTreeSet<ClientId> =
            record.into_iter().flat_map(UserRecord::connections).collect();
        let capacity =
            CONNECTIONS_MAX.saturating_sub(record.map_or(0, UserRecord::connection_field_count));
        let joined =
            connected.difference(&recorded).take(capacity).copied().map(UserChange::Connected);
        let left = recorded.difference(&connected).copied().map(UserChange::Disconnected);
        let (joined, left): (Vec<_>, Vec<_>) = (joined.collect(), left.collect());
        // A requester may not have reported yet that a client is connected.
        let is_certain = left.is_empty() || !self.slot.may_miss_replica(cx.now);
        let left = left.into_iter().filter(|_| is_certain);
        let mut changes = left.chain(joined);
        if !changes.all(|change| self.slot.log_user_change(user, change, cx)) || !is_certain {
            cx.node.app.pending.connection_rechecks.insert((self.slot.id, user.clone()));
        }
    }

    /// Syncs the connections of all users of a slot that was just won.
    pub(super) fn sync_all_connections(&mut self, cx: &mut SlotContext<'_>) {
        if !cx.node.app.webhook_filter.connections || is_disabled(Rule::NewOwnerChecksConnections) {
            return;
        }
        let connected =
            self.slot.state.subscribers.as_deref().into_iter().flat_map(Subscribers::channels);
        let records = self.slot.data().into_iter().flat_map(|data| data.users());
        let recorded = records.filter(|(_, record)| record.connections().next().is_some());
        let users: BTreeSet<Channel> =
            connected.chain(recorded.map(|(user, _)| user)).cloned().collect();
        for user in users {
            self.sync_connections(&user, cx);
        }
    }
}
