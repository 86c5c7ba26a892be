//! Notes each connection of a user in the user's record, if the operator's backend is told of connections. The owner
//! compares the record with the clients that follow the user's inbox. So the next owner also knows which connections
//! the backend was told of, and tells when they have ended.
use std::collections::BTreeSet;

use super::node_state::SlotContext;
use super::presence::PresenceTracker;
use super::subscribers::Subscribers;
use crate::mutant::{Rule, without};
use crate::ownership::data::user::UserRecord;
use crate::protocol::channel::Channel;
use crate::protocol::ids::ClientId;
use crate::protocol::user::UserChange;

/// Connections in a user's record, with those that ended a few minutes ago. The backend isn't told of further ones
/// until there is room again.
const CONNECTIONS_MAX: usize = 512;

impl PresenceTracker<'_, '_> {
    /// Notes the connections of a user that have begun or ended.
    pub(crate) fn sync_connections(&mut self, user: &Channel, cx: &mut SlotContext<'_>) {
        if !cx.node.tracks_connections(user) {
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
        // A gateway may not have told yet that a client is there.
        let is_certain = left.is_empty() || !self.slot.state.may_miss_replica(cx.now);
        let left = left.into_iter().filter(|_| is_certain);
        let mut changes = left.chain(joined);
        if !changes.all(|change| self.slot.log_user_change(user, change, cx)) || !is_certain {
            cx.node.pending.connection_rechecks.insert((self.slot.id, user.clone()));
        }
    }

    /// Looks at the connections of all users of a slot that was just won.
    pub(super) fn sync_all_connections(&mut self, cx: &mut SlotContext<'_>) {
        if !cx.node.webhook_filter.connections || without(Rule::NewOwnerChecksConnections) {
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
