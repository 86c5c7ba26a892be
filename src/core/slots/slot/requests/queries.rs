//! Serves queries from requesters: subscriptions, reads and presence. Only committed data is visible. A query for
//! uncommitted data waits for the commit.
use super::QueryResult;
use super::subscribe::Subscriber;
use crate::slot::headroom::NewData;
use crate::slot::node_state::SlotContext;
use crate::slot::owned::{OwnedSlot, OwnerState};
use crate::slot::parked::OwnerRequest;
use crate::slot::values::OwnedValues;
use orbweb_members::state::ClusterState;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{Incarnation, Position, StreamEpoch};
use orbweb_protocol::message::{HistoryQuery, Recover};
use orbweb_protocol::peer::{Change, PeerFrame, Query, Response};
use orbweb_protocol::user::Stamp;
use orbweb_streams::stream::Stream;
use orbweb_users::subscribers::PresenceStats;

impl OwnerState {
    /// The requesters that have subscribers of a channel, and those that may have some: live nodes that have not reported
    /// their interest to this new owner yet.
    pub(crate) fn possible_requesters(
        &self,
        channel: &Channel,
        cluster: &ClusterState,
    ) -> Vec<Incarnation> {
        let mut requesters = self.requesters(channel).into_vec();
        let unreported = self.unreported_requesters.iter().copied();
        requesters.extend(unreported.filter(|node| cluster.is_live(*node)));
        requesters.sort_unstable();
        requesters.dedup();
        requesters
    }
}

impl OwnedSlot<'_> {
    /// Responds to a query, or defers it until its data is committed.
    pub(super) fn handle_query(&mut self, request: OwnerRequest, cx: &mut SlotContext<'_>) {
        let from = request.from;
        let PeerFrame::Query { number, channel, options, query, .. } = &request.frame else {
            unreachable!("not a query: {:?}", request.frame);
        };
        let (number, options) = (*number, *options);
        let mut client_info = None;
        let response = match query {
            Query::Subscribe { info: Some(_), .. } if cx.node.app.memory.refuses_presence() => {
                ErrorCode::NoMemory.into()
            }
            Query::Subscribe { info, recover } => {
                client_info = info.clone();
                let subscriber = match recover {
                    Recover::Again(_) => Subscriber::Returning,
                    _ => Subscriber::New,
                };
                self.subscribe(from, channel, options, *recover, subscriber, cx)
            }
            Query::Resume(position) => self.subscribe(
                from,
                channel,
                options,
                Recover::From(*position),
                Subscriber::CatchingUp,
                cx,
            ),
            Query::History(history) => self.history(channel, options, *history, cx),
            Query::Presence => {
                let subscribers = self.state.subscribers.as_deref();
                let present = subscribers.into_iter().flat_map(|a| a.present(channel));
                QueryResult::Ready(Response::Presence(present.cloned().collect()))
            }
            Query::PresenceStats => {
                let subscribers = self.state.subscribers.as_deref();
                let stats = subscribers.map(|subscribers| subscribers.presence_stats(channel));
                let PresenceStats { clients, users } = stats.unwrap_or_default();
                QueryResult::Ready(Response::PresenceStats { clients, users })
            }
            Query::Fanout(message) => {
                self.state.fan_out(self.id, channel.clone(), message.clone(), cx.out);
                QueryResult::Ready(Response::Accepted)
            }
            Query::Values(query) => return OwnedValues(self).handle_query(from, number, query, cx),
            Query::Export(query) => QueryResult::Ready(self.export(query, cx)),
            Query::Requesters => QueryResult::Ready(Response::Requesters(
                self.state.possible_requesters(channel, &cx.node.cluster),
            )),
            Query::User => match self.user_state(channel, cx) {
                Ok(user) => QueryResult::Ready(Response::User(user)),
                Err(code) => code.into(),
            },
            Query::Received(position) => match self.record_receipt(channel, *position, cx) {
                true => QueryResult::Ready(Response::Accepted),
                false => ErrorCode::TooManyRequests.into(),
            },
            Query::Attributes(_) | Query::Undelivered if self.owner.may_miss_data(cx.now) => {
                ErrorCode::Internal.into()
            }
            Query::Undelivered => {
                QueryResult::Ready(Response::Undelivered(self.undelivered_count(channel)))
            }
            Query::Attributes(key) => {
                match self.data().and_then(|data| data.user(channel)) {
                    // Another node may have a record that isn't known here.
                    None if self.may_miss_replica(cx.now) => ErrorCode::Internal.into(),
                    None if self.is_in_outage(cx.node, cx.now) => ErrorCode::NoReplica.into(),
                    record => {
                        let attributes = record.map(|record| record.attributes(key.as_deref()));
                        QueryResult::Ready(Response::Attributes(attributes.unwrap_or_default()))
                    }
                }
            }
        };
        let response = match response {
            QueryResult::Ready(response) => response,
            QueryResult::AfterCommit(position) => match self.find_uncommitted(position) {
                Some(waiting) if waiting.waiters.accepts_queries() => {
                    cx.node.app.counters.queries_deferred += 1;
                    return waiting.waiters.queries.push(request);
                }
                _ => Response::Failed(ErrorCode::Internal),
            },
        };
        // The response goes first, so that the client sees its own join.
        let subscribed = matches!(response, Response::Subscribed(_));
        cx.out.send(from, response.lane(), PeerFrame::Response { number, response });
        if subscribed {
            let subscribers = self.state.subscribers_for(self.id, from, cx.node);
            let joined = subscribers.subscribe(from, channel, options.join_leave, client_info);
            self.presence().broadcast(joined, true, cx);
            self.presence().sync_status(channel, cx);
        }
    }

    pub(in crate::slot) fn stream(&self, channel: &Channel) -> Option<&Stream> {
        self.data()?.stream(channel)
    }

    fn history(
        &mut self,
        channel: &Channel,
        options: ChannelOptions,
        history: HistoryQuery,
        cx: &mut SlotContext<'_>,
    ) -> QueryResult {
        if !options.is_stream() {
            return ErrorCode::NotAvailable.into();
        }
        let peers_may_be_ahead = self.peers_may_be_ahead(cx);
        let existing = self.stream(channel);
        let forward_since = history.since.filter(|_| !history.reverse);
        let is_behind =
            existing.zip(forward_since).is_some_and(|(stream, since)| stream.lags_behind(since));
        let is_unknown = history.limit > 0
            && existing.is_none_or(Stream::is_empty)
            && self.is_in_outage(cx.node, cx.now);
        let publications = match existing {
            _ if self.owner.may_miss_data(cx.now) || is_behind && peers_may_be_ahead => {
                return ErrorCode::Internal.into();
            }
            // An empty history would be a guess. One that has publications has those of this side, as in any partition.
            _ if is_unknown => return ErrorCode::NoReplica.into(),
            Some(stream) if stream.can_read_from(history.since) => stream.read(history),
            None if history.since.is_none() => vec![],
            _ if peers_may_be_ahead => return ErrorCode::Internal.into(),
            _ => return ErrorCode::UnrecoverablePosition.into(),
        };
        self.respond_with_position(channel, options, cx, |position| Response::History {
            publications,
            position,
        })
    }

    /// Responds with a stream's last committed position. Creates the stream if there is none. The response waits until
    /// the creation is committed.
    pub(super) fn respond_with_position(
        &mut self,
        channel: &Channel,
        options: ChannelOptions,
        cx: &mut SlotContext<'_>,
        respond: impl FnOnce(Position) -> Response,
    ) -> QueryResult {
        let Some(position) = self.stream(channel).map(Stream::committed) else {
            if let Some(code) = self.check_capacity(NewData::Stream, cx.node) {
                return code.into();
            }
            let Stamp { epoch, index } = self.next_stamp();
            let epoch = StreamEpoch { epoch, index };
            self.propose(Change::CreateStream { channel: channel.clone(), options, epoch }, cx);
            return QueryResult::AfterCommit(Position { epoch, offset: 0 });
        };
        match self.uncommitted_creation(position) {
            Some(start) => QueryResult::AfterCommit(start),
            None => QueryResult::Ready(respond(position)),
        }
    }

    /// The position of the change that created a stream, if it is uncommitted: a `CreateStream`, or the first publication.
    /// `committed`: the stream's last committed position.
    fn uncommitted_creation(&mut self, committed: Position) -> Option<Position> {
        if committed.offset > 0 {
            return None;
        }
        // A stream epoch contains the index of the change that started it.
        let candidates = [committed, Position { offset: 1, ..committed }];
        candidates.into_iter().find(|start| {
            let waiting = self.find_uncommitted(*start);
            waiting.is_some_and(|it| start.offset == 0 || it.index == start.epoch.index)
        })
    }
}
