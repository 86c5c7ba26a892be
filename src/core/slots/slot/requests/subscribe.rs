//! Decides where a subscription starts, and which earlier publications its client gets.
use super::QueryResult;
use crate::data::slot_data::SlotData;
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::SlotContext;
use crate::slot::owned::OwnedSlot;
use crate::slot::users::empty_user_state;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{Incarnation, Position, StreamEpoch};
use orbweb_protocol::message::{HistoryQuery, READ_LEN_MAX, Recover};
use orbweb_protocol::peer::{Replay, Response, Subscribed};
use orbweb_protocol::user::{Stamp, UserState};
use orbweb_streams::stream::{CATCH_UP_LEN_MAX, Resume};

const LAST_PUBLICATION: HistoryQuery =
    HistoryQuery { limit: 1, since: None, reverse: true, bytes: u32::MAX };

/// The requester of a subscription.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Subscriber {
    /// A client.
    New,
    /// A client that has received publications of the channel on its present connection.
    Returning,
    /// A requester whose subscribers have missed publications.
    CatchingUp,
}

impl OwnedSlot<'_> {
    /// Responds to a subscription.
    pub(super) fn subscribe(
        &mut self,
        requester: Incarnation,
        channel: &Channel,
        options: ChannelOptions,
        recover: Recover,
        subscriber: Subscriber,
        cx: &mut SlotContext<'_>,
    ) -> QueryResult {
        let user = match self.user_state(channel, cx) {
            Ok(user) => user,
            Err(code) if channel.inbox_user().is_none() => return code.into(),
            // Connected clients keep the state that they have.
            Err(_) if subscriber == Subscriber::CatchingUp => UserState::None,
            Err(code) if self.may_miss_records(cx) => return code.into(),
            // No node has acknowledged a record.
            Err(_) => self.qualify(empty_user_state(cx), channel, cx),
        };
        let mut subscribed = Subscribed { user, ..Subscribed::default() };
        if !options.is_stream() || channel.status_user().is_some() {
            return QueryResult::Ready(Response::Subscribed(subscribed));
        }

        // The publications that these ask for may be in a stream that only missing nodes have.
        let needs_all = matches!(recover, Recover::Last | Recover::Since(_) | Recover::Unread(_));
        if needs_all && self.owner.may_miss_data(cx.now) {
            return ErrorCode::Internal.into();
        }

        // Connected clients keep their position: it is valid again when the replicas return.
        if subscriber == Subscriber::CatchingUp
            && self.stream(channel).is_none()
            && self.is_in_outage(cx.node, cx.now)
            && !is_disabled(Rule::MissingStreamIsUnknown)
        {
            (subscribed.recovered, subscribed.position) = (true, recover.position());
            return QueryResult::Ready(Response::Subscribed(subscribed));
        }

        let limit = match subscriber {
            Subscriber::New | Subscriber::Returning => READ_LEN_MAX,
            Subscriber::CatchingUp => CATCH_UP_LEN_MAX,
        };
        let (resume, may_be_elsewhere) = resume(self.data(), channel, recover, limit);
        if may_be_elsewhere && self.peers_or_sender_may_be_ahead(requester, recover.position(), cx)
        {
            return ErrorCode::Internal.into();
        }
        if matches!(resume, Resume::Unrecoverable | Resume::UnknownEpoch)
            && self.must_record_lost(channel, recover.position(), subscriber, cx)
            && let Some(marker) = self.record_lost(channel, cx)
        {
            // If the client continued before the commit, the next owner could lack the marker.
            return QueryResult::AfterCommit(marker);
        }

        match resume {
            Resume::Ahead(position) | Resume::AwaitingCommit(position) => {
                return QueryResult::AfterCommit(position);
            }
            Resume::Recovered(missed) => {
                (subscribed.recovered, subscribed.publications) = (true, missed)
            }
            Resume::TooMany(after) => subscribed.replay = Some(Replay { after, is_complete: true }),
            Resume::Unrecoverable | Resume::UnknownEpoch => {
                let after = self.replay_start(channel, recover);
                subscribed.replay = after.map(|after| Replay { after, is_complete: false });
            }
        }
        if let Recover::Unread(Some(position)) = recover
            && subscribed.recovered
        {
            // The client may have disconnected before it could confirm its last publications.
            self.record_receipt(channel, position, cx);
        }
        self.respond_with_position(channel, options, cx, |position| {
            Response::Subscribed(Subscribed { position: Some(position), ..subscribed })
        })
    }

    /// Whether the stream must record that a subscriber can't resume, because what it has seen may return with another
    /// branch. Without a stream, the query is served again once that is created.
    fn must_record_lost(
        &self,
        channel: &Channel,
        position: Option<Position>,
        subscriber: Subscriber,
        cx: &SlotContext<'_>,
    ) -> bool {
        let Some(stream) = self.stream(channel) else { return false };
        if position.is_some_and(|it| stream.is_only_behind(it)) {
            return false;
        }

        let received = position.filter(|position| position.offset > 0);
        match subscriber {
            Subscriber::Returning => !is_disabled(Rule::RecordLostResubscribe),
            Subscriber::CatchingUp => received.is_some() && !is_disabled(Rule::RecordLostCatchUp),
            // A new client's position is usually just outdated. Or the client has moved here from another side of a
            // partition, which mustn't cost all other clients a gap. So it counts only if this stream may have replaced
            // one whose replicas are missing, or if a power loss may have left its end on a missing disk only.
            Subscriber::New => {
                let (won_at, ttl_ms) = (self.owner.won_at(), stream.options().history_ttl_ms);
                let may_be_replaced = self.owner.may_miss_data(won_at)
                    && cx.now.since(won_at) < ttl_ms
                    && received.is_some_and(|it| stream.began_after(it));
                let may_lack_end = cx.node.may_have_lost_unsynced(ttl_ms, cx.now)
                    && received.is_some_and(|it| !stream.is_on_branch(it));
                (may_be_replaced || may_lack_end) && !is_disabled(Rule::RecordLostResume)
            }
        }
    }

    /// Adds this owner's loss marker to a stream that lacks it. Returns the marker until it is committed.
    fn record_lost(&mut self, channel: &Channel, cx: &mut SlotContext<'_>) -> Option<Position> {
        let stream = self.stream(channel)?;
        if stream.loss_marker_of(self.epoch).is_none() {
            let marker = stream.new_loss_marker(self.epoch);
            let Stamp { epoch, index } = self.next_stamp();
            self.propose_gaps(channel, vec![marker], Some(StreamEpoch { epoch, index }), cx);
        }

        let marker = self.stream(channel)?.loss_marker_of(self.epoch)?;
        let is_uncommitted = self.find_uncommitted(marker).is_some();
        (is_uncommitted && !is_disabled(Rule::CommitLossMarker)).then_some(marker)
    }

    /// The offset after which a client gets the retained publications if it doesn't recover from its own position.
    fn replay_start(&self, channel: &Channel, recover: Recover) -> Option<u64> {
        let stream = self.stream(channel)?;
        let offset = match recover {
            Recover::Since(start) => stream.offset_at(start),
            Recover::Unread(position) if !is_disabled(Rule::ReplayUnread) => {
                // A power loss may have taken the client's last publication, and its receipts for those before.
                let seen = position.and_then(|position| stream.seen_up_to(position));
                self.received_offset(channel).max(seen.map_or(0, |it| it.offset))
            }
            _ => return None,
        };
        stream.retained_after(offset)
    }
}

/// Recovers from a client's own position. Also returns whether that position is unknown here, so that another node
/// may know it.
fn resume(
    data: Option<&SlotData>,
    channel: &Channel,
    recover: Recover,
    limit: usize,
) -> (Resume, bool) {
    let stream = data.and_then(|data| data.stream(channel));
    let position = match (recover, stream) {
        (
            Recover::From(position)
            | Recover::Unread(Some(position))
            | Recover::Again(Some(position)),
            _,
        ) => position,
        (Recover::Offset(offset), Some(stream)) if offset <= stream.position().offset => {
            Position { offset, ..stream.position() }
        }
        // There is no stream, or it was recreated since.
        (Recover::Offset(0), _) => return (Resume::Recovered(vec![]), true),
        (Recover::Offset(_), _) => return (Resume::UnknownEpoch, true),
        (Recover::Last, Some(stream)) => {
            let last = Some(stream.read(LAST_PUBLICATION)).filter(|last| !last.is_empty());
            return (last.map_or(Resume::Unrecoverable, Resume::Recovered), false);
        }
        (
            Recover::No
            | Recover::Unknown
            | Recover::Last
            | Recover::Since(_)
            | Recover::Unread(None)
            | Recover::Again(None),
            _,
        ) => {
            return (Resume::Unrecoverable, false);
        }
    };
    let is_missing =
        stream.is_some_and(|stream| stream.is_missing(position)) && !is_disabled(Rule::ReportLoss);
    let resume = match data {
        Some(data) if !is_missing => data.resume(channel, position, limit),
        _ => None,
    };
    let resume = resume.unwrap_or(Resume::UnknownEpoch);
    let is_behind = stream.is_some_and(|stream| stream.lags_behind(position));
    let is_unknown = resume == Resume::UnknownEpoch || is_behind;
    (resume, is_unknown)
}
