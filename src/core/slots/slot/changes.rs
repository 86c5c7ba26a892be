//! Writes the replication log of an owned slot: new changes, and those that aren't known to be committed.
use super::node_state::SlotContext;
use super::owned::OwnedSlot;
use super::waiters::Waiters;
use crate::data::slot_data::NewPublication;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Position, StreamEpoch};
use orbweb_protocol::peer::{Change, ForkGap};
use orbweb_protocol::user::Stamp;

impl OwnedSlot<'_> {
    /// Appends a publication to its stream. It is delivered when it is committed.
    pub(super) fn propose_publication(
        &mut self,
        new: NewPublication,
        cx: &mut SlotContext<'_>,
    ) -> &mut Waiters {
        let stamp = self.next_stamp();
        let change = self.open_data(cx.node).next_publication(new, stamp);
        self.propose(change, cx)
    }

    /// Adds gaps to a stream on all replicas.
    pub(super) fn propose_gaps(
        &mut self,
        channel: &Channel,
        gaps: Vec<ForkGap>,
        epoch: Option<StreamEpoch>,
        cx: &mut SlotContext<'_>,
    ) {
        if let Some(stream) = self.data().and_then(|data| data.stream(channel))
            && !gaps.is_empty()
        {
            let position = stream.position();
            self.propose(Change::Gaps { channel: channel.clone(), position, gaps, epoch }, cx);
        }
    }

    /// Logs a change that the data has already, journals it, and schedules its replication.
    pub(super) fn append_to_log(
        &mut self,
        change: Change,
        cx: &mut SlotContext<'_>,
    ) -> &mut Waiters {
        let (slot, epoch, committed) = (self.id, self.epoch, self.log_or_open(cx).committed());
        let logged = self.protocol().append(change, cx);
        let stamp = Stamp { epoch, index: logged.index };
        cx.node.app.journal.append_change(
            slot,
            stamp,
            committed,
            &logged.change,
            &mut cx.node.disk,
        );
        &mut logged.waiters
    }

    /// Logs all data that isn't known to be committed, as if it were new.
    pub(crate) fn relog_uncommitted(&mut self, cx: &mut SlotContext<'_>) {
        let streams = self.data().into_iter().flat_map(|data| data.streams());
        let publications = streams.flat_map(|(channel, stream)| {
            let entries = stream.uncommitted();
            entries.map(move |entry| (channel.clone(), entry.publication.position()))
        });
        for (channel, position) in publications.collect::<Vec<_>>() {
            self.relog_publication(&channel, position, cx);
        }
        let records = self.data().into_iter().flat_map(|data| data.users());
        let changes = records.flat_map(|(user, record)| {
            record.uncommitted().map(move |stamped| (user.clone(), stamped.clone()))
        });
        for (user, stamped) in changes.collect::<Vec<_>>() {
            self.relog_user_change(&user, stamped, cx);
        }
    }

    /// Logs a publication again under its existing position, unless it is already in the log and uncommitted.
    pub(crate) fn relog_publication(
        &mut self,
        channel: &Channel,
        position: Position,
        cx: &mut SlotContext<'_>,
    ) {
        if self.find_uncommitted(position).is_some() {
            return;
        }
        let data = self.open_data(cx.node);
        let stream = data.stream(channel).expect("only a stored publication is logged again");
        let (previous, entry) = stream.entry(position.offset).expect("the stream has the position");
        debug_assert_eq!(entry.publication.position(), position, "in {channel}");
        let key = data.idempotency_keys().find(entry.operation).cloned();
        let event = data.events().publication_stamp(channel, position).map(Box::new);
        let (options, previous, entry) =
            (stream.options(), Some(previous), entry.to_snapshot(cx.now));
        let channel = channel.clone();
        self.append_to_log(Change::Publish { channel, options, previous, entry, key, event }, cx);
    }

    /// Logs what the claim has found, and isn't known to be committed.
    pub(super) fn adopt_data(&mut self, cx: &mut SlotContext<'_>) {
        self.relog_uncommitted(cx);
        self.reappend_detached(cx);
        self.schedule_events(cx.node);
    }
}
