//! Streams whose replicas are all missing are unknown, not empty. Their subscribers go on in a continuation
//! (`orbweb_streams`), which the claim creates from the positions that the requesters report.
use std::collections::BTreeMap;

use super::node_state::SlotContext;
use super::owned::OwnedSlot;
use super::takeover::RequesterInterest;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::StreamEpoch;
use orbweb_protocol::message::Message;
use orbweb_protocol::peer::{ChannelInterest, SlotSnapshot};
use orbweb_protocol::time::OWNER_TIMEOUT_MS;
use orbweb_protocol::user::{PROTOCOL_OF_PARTIAL_RECORDS, Stamp};
use orbweb_streams::stream::Stream;

impl OwnedSlot<'_> {
    /// Continues each missing stream from the latest position that a requester has in it.
    pub(super) fn continue_missing_streams(
        &mut self,
        interest: &[RequesterInterest],
        cx: &mut SlotContext<'_>,
    ) {
        // Older nodes would take a continuation for an unrelated stream, and deliver its beginning again.
        let continues = self.is_in_outage(cx.node, cx.now)
            && cx.node.cluster.protocol_version >= PROTOCOL_OF_PARTIAL_RECORDS
            && !is_disabled(Rule::MissingStreamIsUnknown);
        if continues {
            self.add_continuations(interest, cx);
        }

        if self.streams_without_beginning().next().is_some() {
            self.record_delivered_times(interest);
            cx.node.app.pending.with_continuations.insert(self.id);
        }
    }

    fn add_continuations(&mut self, interest: &[RequesterInterest], cx: &mut SlotContext<'_>) {
        let mut latest: BTreeMap<&Channel, &ChannelInterest> = BTreeMap::new();
        for reported in interest.iter().flat_map(|(_, channels)| channels) {
            if reported.options.is_stream() && self.stream(&reported.channel).is_none() {
                let known = latest.entry(&reported.channel).or_insert(reported);
                *known = std::cmp::max_by_key(*known, reported, |it| it.position);
            }
        }

        let streams = latest.into_values().filter_map(|it| {
            // A follower without a snapshot has the latest publications, and may now have their only copies.
            let end = it.position?;
            let start = self.data().map_or(end, |data| data.start_of_detached(&it.channel, end));
            let stream = Stream::continuation(it.options, start, cx.now);
            Some(stream.snapshot(&it.channel, 0, cx.now))
        });
        let snapshot = SlotSnapshot { streams: streams.collect(), ..SlotSnapshot::empty(self.id) };
        if !snapshot.streams.is_empty() {
            self.add_snapshot(snapshot, cx);
        }
    }

    fn record_delivered_times(&mut self, interest: &[RequesterInterest]) {
        for ChannelInterest { channel, latest_time_ms, .. } in interest.iter().flat_map(|it| &it.1)
        {
            if let Some(time_ms) = latest_time_ms
                && self.stream(channel).is_some_and(Stream::is_continuation)
            {
                let latest = self.state.delivered_times.entry(channel.clone()).or_default();
                *latest = time_ms.get().max(*latest);
            }
        }
    }

    /// Whether a publication may be in the unknown beginning of its stream. Its sender may have missed the result, and
    /// subscribers would get it twice. A publication that is later than all that they have got can't be among those.
    pub(super) fn may_be_in_beginning(&self, channel: &Channel, message: &Message) -> bool {
        self.state.delivered_times.get(channel).is_some_and(|latest| message.time_ms <= *latest)
    }

    /// Once no missing node is expected any more, adds a gap to each remaining continuation: its subscribers may have
    /// missed publications. Returns whether that is done.
    pub(crate) fn give_up_beginnings(&mut self, cx: &mut SlotContext<'_>) -> bool {
        // No sender retries for longer. One whose clock is behind must not be refused for ever.
        if cx.now.since(self.owner.won_at()) > OWNER_TIMEOUT_MS {
            self.state.delivered_times.clear();
        }

        let has_times = !self.state.delivered_times.is_empty();
        if has_times || self.is_in_outage(cx.node, cx.now) || self.peers_may_be_ahead(cx) {
            return false;
        }

        for channel in Vec::from_iter(self.streams_without_beginning().cloned()) {
            if !self.owner.can_append(cx.node) {
                return false;
            }

            let Stamp { epoch, index } = self.next_stamp();
            let next = StreamEpoch { epoch, index };
            let stream = self.stream(&channel).expect("it was just listed");
            let gaps = vec![stream.gap_for_lost_beginning(next), stream.new_loss_marker(epoch)];
            self.propose_gaps(&channel, gaps, Some(next), cx);
        }
        true
    }

    fn streams_without_beginning(&self) -> impl Iterator<Item = &Channel> {
        let streams = self.data().into_iter().flat_map(|data| data.streams());
        streams.filter(|(_, stream)| stream.awaits_beginning()).map(|(channel, _)| channel)
    }
}
