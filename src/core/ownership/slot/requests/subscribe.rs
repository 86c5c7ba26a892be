//! Decides where a subscription starts, and which earlier publications its client gets.
use super::queries::QueryResult;
use crate::data::stream::{Resume, Stream};
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::SlotContext;
use crate::slot::owned::OwnedSlot;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{Incarnation, Position};
use orbweb_protocol::message::{HistoryQuery, Recover};
use orbweb_protocol::peer::{Replay, Response, Subscribed};

const LAST_PUBLICATION: HistoryQuery =
    HistoryQuery { limit: 1, since: None, reverse: true, bytes: u32::MAX };

impl OwnedSlot<'_> {
    /// Responds to a subscription. The response has at most `limit` publications.
    pub(super) fn subscribe(
        &mut self,
        requester: Incarnation,
        channel: &Channel,
        options: ChannelOptions,
        recover: Recover,
        limit: usize,
        cx: &mut SlotContext<'_>,
    ) -> QueryResult {
        let user = match self.user_state(channel, cx) {
            // A subscription to an inbox succeeds anyway: its requester requests the user's state later.
            Err(code) if channel.inbox_user().is_none() => return code.into(),
            user => user.unwrap_or_default(),
        };
        let mut subscribed = Subscribed { user, ..Subscribed::default() };
        if !options.is_stream() || channel.status_user().is_some() {
            return QueryResult::Ready(Response::Subscribed(subscribed));
        }
        let (resume, may_be_elsewhere) = resume(self.stream(channel), recover, limit);
        if may_be_elsewhere && self.state.peers_or_sender_may_be_ahead(requester, cx) {
            return ErrorCode::Internal.into();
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

    /// The offset after which a client gets the retained publications if it doesn't recover from its own position.
    fn replay_start(&self, channel: &Channel, recover: Recover) -> Option<u64> {
        let stream = self.stream(channel)?;
        let offset = match recover {
            Recover::Since(start) => stream.offset_at(start),
            Recover::Unread(_) if !is_disabled(Rule::ReplayUnread) => self.received_offset(channel),
            _ => return None,
        };
        stream.retained_after(offset)
    }
}

/// Recovers from a client's own position. Also returns whether that position is unknown here, so that another node
/// may know it.
fn resume(stream: Option<&Stream>, recover: Recover, limit: usize) -> (Resume, bool) {
    let position = match (recover, stream) {
        (Recover::From(position) | Recover::Unread(Some(position)), _) => position,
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
            | Recover::Unread(None),
            _,
        ) => {
            return (Resume::Unrecoverable, false);
        }
    };
    let resume = stream
        .filter(|stream| !stream.is_missing(position) || is_disabled(Rule::ReportLoss))
        .map_or(Resume::UnknownEpoch, |stream| stream.resume(position, limit));
    let is_behind = stream.is_some_and(|stream| stream.lags_behind(position));
    let is_unknown = resume == Resume::UnknownEpoch || is_behind;
    (resume, is_unknown)
}
