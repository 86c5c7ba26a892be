//! Streams whose replicas are all missing are unknown, not empty. Their subscribers go on in a continuation
//! (`orbweb_streams`), which the claim creates from the positions that the requesters report.
use std::collections::BTreeMap;

use super::node_state::SlotContext;
use super::owned::OwnedSlot;
use super::takeover::RequesterInterest;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::StreamEpoch;
use orbweb_protocol::peer::{ChannelInterest, SlotSnapshot};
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
            let stream = Stream::continuation(it.options, it.position?, cx.now);
            Some(stream.snapshot(&it.channel, 0, cx.now))
        });
        let snapshot = SlotSnapshot { streams: streams.collect(), ..SlotSnapshot::empty(self.id) };
        if !snapshot.streams.is_empty() {
            self.add_snapshot(snapshot, cx);
        }
    }

    /// Once no missing node is expected any more, tells the subscribers of the remaining continuations that they may have
    /// missed publications. Returns whether that is done.
    pub(crate) fn give_up_beginnings(&mut self, cx: &mut SlotContext<'_>) -> bool {
        if self.is_in_outage(cx.node, cx.now) || self.peers_may_be_ahead(cx) {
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
