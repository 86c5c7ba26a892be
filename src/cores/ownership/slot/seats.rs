//! Notes which users are in a channel, if the operator's backend is told of it. A user in a channel has a
//! [seat](Channel::seat), and the seat has a record. So all that holds for users who come online and go offline holds for
//! those who join and leave a channel.
use super::attendance::Attendant;
use super::audience::{self, PresenceChange};
use super::host::SlotContext;
use crate::protocol::channel::Channel;

impl Attendant<'_, '_> {
    /// Tells gateways that clients are `here`, or have left, and notes what that means for their users.
    pub(super) fn announce(
        &mut self,
        changes: impl IntoIterator<Item = PresenceChange>,
        here: bool,
        cx: &mut SlotContext<'_>,
    ) {
        let mut seats = Vec::new();
        let wanted = &cx.node.wanted;
        let noted = changes.into_iter().inspect(|PresenceChange { channel, info, .. }| {
            if wanted.has_members(channel) {
                seats.extend(channel.seat(&info.user));
            }
        });
        audience::announce(self.slot.id, noted, here, cx.out);
        seats.iter().for_each(|seat| self.attend(seat, cx));
    }

    /// Notes users of whom it wasn't noted yet that they are in a channel.
    pub(super) fn attend_seats(&mut self, cx: &mut SlotContext<'_>) {
        if cx.node.wanted.members.is_none() {
            return;
        }
        let Some(audience) = self.slot.notes.audience.as_deref() else { return };
        let channels = audience.channels().filter(|channel| cx.node.wanted.has_members(channel));
        let seats = channels.flat_map(|channel| audience.seats(channel));
        let taken: Vec<Channel> = seats.filter(|seat| !self.is_online(seat)).collect();
        taken.iter().for_each(|seat| self.attend(seat, cx));
    }
}
