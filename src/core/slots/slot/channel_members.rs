//! Tracks which users are in a channel, if the backend subscribes to these events. A user in a channel has a [presence
//! entry](Channel::presence_entry), and the entry has a record like that of a user. So joining and leaving a channel
//! works like going online and offline.
use super::node_state::SlotContext;
use super::presence::PresenceTracker;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::{Lane, PeerFrame};
use orbweb_users::subscribers::PresenceChange;

impl PresenceTracker<'_, '_> {
    /// Notifies requesters that clients have `joined`, or have left, and syncs the presence entries of their users.
    pub(super) fn broadcast(
        &mut self,
        changes: impl IntoIterator<Item = PresenceChange>,
        joined: bool,
        cx: &mut SlotContext<'_>,
    ) {
        let mut entries = Vec::new();
        for PresenceChange { channel, requesters, info } in changes {
            if cx.node.app.webhook_filter.includes_members(&channel) {
                entries.extend(channel.presence_entry(&info.user));
            }
            let frame = PeerFrame::Presence { slot: self.slot.id, channel, info, joined };
            cx.out.send_all(&requesters, Lane::Data, frame);
        }
        for entry in &entries {
            self.sync_status(entry, cx);
        }
    }

    /// Records the users who are in a channel and aren't recorded yet.
    pub(super) fn sync_members(&mut self, cx: &mut SlotContext<'_>) {
        if cx.node.app.webhook_filter.members.is_none() {
            return;
        }
        let Some(subscribers) = self.slot.state.subscribers.as_deref() else { return };
        let channels = subscribers
            .channels()
            .filter(|channel| cx.node.app.webhook_filter.includes_members(channel));
        let entries = channels.flat_map(|channel| subscribers.presence_entries(channel));
        let unrecorded: Vec<Channel> = entries.filter(|entry| !self.is_online(entry)).collect();
        for entry in &unrecorded {
            self.sync_status(entry, cx);
        }
    }
}
