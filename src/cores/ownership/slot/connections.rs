//! Notes each connection of a user in the user's record, if the operator's backend is told of connections. The owner
//! compares the record with the clients that follow the user's inbox. So the next owner also knows which connections
//! the backend was told of, and tells when they have ended.
use std::collections::BTreeSet;

use super::attendance::Attendant;
use super::audience::Audience;
use super::host::SlotContext;
use crate::mutant::{Rule, without};
use crate::ownership::data::user::UserRecord;
use crate::protocol::channel::Channel;
use crate::protocol::ids::ClientId;
use crate::protocol::user::UserChange;

/// Connections in a user's record, with those that ended a few minutes ago. The backend isn't told of further ones
/// until there is room again.
const CONNECTIONS_MAX: usize = 512;

impl Attendant<'_, '_> {
    /// Notes the connections of a user that have begun or ended.
    pub(crate) fn attend_each(&mut self, user: &Channel, cx: &mut SlotContext<'_>) {
        if !cx.node.tracks_connections(user) {
            return;
        }
        let audience = self.slot.notes.audience.as_deref();
        let here = audience.into_iter().flat_map(|it| it.present(user)).map(|info| info.client);
        let here: BTreeSet<ClientId> = here.collect();
        let record = self.slot.holding().and_then(|holding| holding.user(user));
        let noted: BTreeSet<ClientId> =
            record.into_iter().flat_map(UserRecord::connections).collect();
        let room = CONNECTIONS_MAX.saturating_sub(record.map_or(0, UserRecord::connections_kept));
        let came = here.difference(&noted).take(room).copied().map(UserChange::Connected);
        let left = noted.difference(&here).copied().map(UserChange::Disconnected);
        let (came, left): (Vec<_>, Vec<_>) = (came.collect(), left.collect());
        // A gateway may not have told yet that a client is there.
        let is_sure = left.is_empty() || !self.slot.notes.may_miss_a_holder(cx.now);
        let left = left.into_iter().filter(|_| is_sure);
        let mut changes = left.chain(came);
        if !changes.all(|change| self.slot.log_user_change(user, change, cx)) || !is_sure {
            cx.node.agenda.unsure.insert((self.slot.id, user.clone()));
        }
    }

    /// Looks at the connections of all users of a slot that was just won.
    pub(super) fn attend_all_each(&mut self, cx: &mut SlotContext<'_>) {
        if !cx.node.wanted.connections || without(Rule::NextOwnerLooks) {
            return;
        }
        let here = self.slot.notes.audience.as_deref().into_iter().flat_map(Audience::channels);
        let records = self.slot.holding().into_iter().flat_map(|holding| holding.users());
        let noted = records.filter(|(_, record)| record.connections().next().is_some());
        let users: BTreeSet<Channel> = here.chain(noted.map(|(user, _)| user)).cloned().collect();
        for user in users {
            self.attend_each(&user, cx);
        }
    }
}
