//! Answers questions of gateways: subscriptions, reads, presence. Only committed data is shown. A question
//! about data that isn't committed yet waits for that.
use crate::mutant::{Rule, without};
use crate::ownership::cluster::outlook::Outlook;
use crate::ownership::data::stream::{CATCH_UP_LEN_MAX, READ_LEN_MAX, Resume, Stream};
use crate::ownership::slot::audience::Crowd;
use crate::ownership::slot::host::SlotContext;
use crate::ownership::slot::log::ChangePlace;
use crate::ownership::slot::owned::{Owned, OwnedSlot};
use crate::ownership::slot::parked::OwnerRequest;
use crate::ownership::slot::values::OwnedValues;
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{Incarnation, Position, StreamEpoch};
use crate::protocol::message::{History, Recover};
use crate::protocol::peer::{Answer, Change, Lane, PeerFrame, Query, Subscribed};

/// Longer answers to reads travel on another lane than deliveries, which would have to wait for them.
const BESIDE_BYTES: usize = 64 << 10;

/// An answer, or the position that must be committed before there is one.
enum Answered {
    Now(Answer),
    When(Position),
}

impl From<ErrorCode> for Answered {
    fn from(code: ErrorCode) -> Self {
        Self::Now(Answer::Failed(code))
    }
}

impl Owned {
    /// The gateways that have subscribers of a channel, and those that may have some: they live, and haven't told
    /// this new owner yet.
    pub(crate) fn possible_gateways(
        &self,
        channel: &Channel,
        outlook: &Outlook,
    ) -> Vec<Incarnation> {
        let mut gateways = self.gateways(channel).into_vec();
        let unheard = self.unheard.iter().copied();
        gateways.extend(unheard.filter(|node| outlook.lives(*node)));
        gateways.sort_unstable();
        gateways.dedup();
        gateways
    }
}

impl OwnedSlot<'_> {
    /// Answers a question, or keeps it until what it is about is committed.
    pub(super) fn answer(&mut self, request: OwnerRequest, cx: &mut SlotContext<'_>) {
        let from = request.from;
        let PeerFrame::Ask { number, channel, options, query, .. } = &request.frame else {
            return;
        };
        let (number, options) = (*number, *options);
        let mut shown = None;
        let answer = match query {
            Query::Subscribe { info: Some(_), .. } if cx.node.memory.refuses_presence() => {
                ErrorCode::NoMemory.into()
            }
            Query::Subscribe { info, recover } => {
                shown = info.clone();
                self.subscribe(from, channel, options, (*recover, READ_LEN_MAX), cx)
            }
            Query::Resume(position) => {
                let recover = (Recover::From(*position), CATCH_UP_LEN_MAX);
                self.subscribe(from, channel, options, recover, cx)
            }
            Query::History(history) => self.history(channel, options, *history, cx),
            Query::Presence => {
                let audience = self.notes.audience.as_deref();
                let present = audience.into_iter().flat_map(|a| a.present(channel));
                Answered::Now(Answer::Presence(present.cloned().collect()))
            }
            Query::PresenceStats => {
                let audience = self.notes.audience.as_deref();
                let crowd = audience.map(|audience| audience.crowd(channel));
                let Crowd { clients, users } = crowd.unwrap_or_default();
                Answered::Now(Answer::PresenceStats { clients, users })
            }
            Query::Fanout(message) => {
                self.notes.hand_on(self.id, channel.clone(), message.clone(), cx.out);
                Answered::Now(Answer::Taken)
            }
            Query::Values(query) => return OwnedValues(self).answer(from, number, query, cx),
            Query::Gateways => Answered::Now(Answer::Gateways(
                self.notes.possible_gateways(channel, &cx.node.outlook),
            )),
            Query::User => match self.user_state(channel, cx.now) {
                Ok(user) => Answered::Now(Answer::User(user)),
                Err(code) => code.into(),
            },
            Query::Attributes(_) if self.notes.may_lack_data(cx.now) => ErrorCode::Internal.into(),
            Query::Attributes(key) => {
                match self.holding().and_then(|holding| holding.user(channel)) {
                    // Another node may have a record that isn't known here.
                    None if self.notes.may_miss_a_holder(cx.now) => ErrorCode::Internal.into(),
                    record => {
                        let attributes = record.map(|record| record.attributes(key.as_deref()));
                        Answered::Now(Answer::Attributes(attributes.unwrap_or_default()))
                    }
                }
            }
        };
        let answer = match answer {
            Answered::Now(answer) => answer,
            Answered::When(position) => match self.notes.waiting_for(position) {
                Some(waiting) if waiting.takes_questions() => {
                    cx.node.counts.deferred += 1;
                    return waiting.asks.push(request);
                }
                _ => Answer::Failed(ErrorCode::Internal),
            },
        };
        // The answer goes first, so that the client sees itself join.
        let subscribed = matches!(answer, Answer::Subscribed(_));
        cx.out.send(from, lane_of(&answer), PeerFrame::Answer { number, answer });
        if subscribed {
            let audience = self.notes.audience_mut(self.id, cx.node);
            let came = audience.subscribe(from, channel, options.join_leave, shown);
            self.attendant().announce(came, true, cx);
            self.attendant().attend(channel, cx);
        }
    }

    fn stream(&self, channel: &Channel) -> Option<&Stream> {
        self.holding()?.stream(channel)
    }

    fn subscribe(
        &mut self,
        gateway: Incarnation,
        channel: &Channel,
        options: ChannelOptions,
        (recover, most): (Recover, usize),
        cx: &mut SlotContext<'_>,
    ) -> Answered {
        let user = match self.user_state(channel, cx.now) {
            // An inbox can be subscribed to all the same: its gateway asks for the user's state later.
            Err(code) if channel.inbox_user().is_none() => return code.into(),
            user => user.unwrap_or_default(),
        };
        if !options.is_stream() || channel.status_user().is_some() {
            let (position, recovered, publications) = (None, false, vec![]);
            let subscribed = Subscribed { position, recovered, publications, user };
            return Answered::Now(Answer::Subscribed(subscribed));
        }
        let known = self.stream(channel);
        let recover = match (recover, known) {
            (Recover::Offset(offset), Some(stream)) if offset <= stream.position().offset => {
                Recover::From(Position { offset, ..stream.position() })
            }
            (recover, _) => recover,
        };
        let resume = match recover {
            Recover::From(position) => known
                .filter(|stream| !stream.lacks(position) || without(Rule::LossIsTold))
                .map_or(Resume::Unknown, |stream| stream.resume(position, most)),
            // An offset without an epoch comes here only if there is no stream, or if the stream has begun
            // anew since.
            Recover::Offset(0) => Resume::Continued(vec![]),
            Recover::Offset(_) => Resume::Unknown,
            Recover::No | Recover::Unknown => Resume::Gone,
        };
        let short = |position| known.is_some_and(|stream| stream.falls_short_of(position));
        let unknown = match recover {
            Recover::From(position) => resume == Resume::Unknown || short(position),
            Recover::Offset(_) => true,
            Recover::No | Recover::Unknown => false,
        };
        if unknown && self.notes.others_or_sender_may_know(gateway, cx) {
            return ErrorCode::Internal.into();
        }
        let (recovered, publications) = match (resume, recover) {
            (Resume::Ahead(position) | Resume::Unsettled(position), _) => {
                return Answered::When(position);
            }
            (Resume::Continued(publications), _) => (true, publications),
            _ => (false, vec![]),
        };
        self.when_begun(channel, options, cx, |position| {
            let position = Some(position);
            Answer::Subscribed(Subscribed { position, recovered, publications, user })
        })
    }

    fn history(
        &mut self,
        channel: &Channel,
        options: ChannelOptions,
        history: History,
        cx: &mut SlotContext<'_>,
    ) -> Answered {
        if !options.is_stream() {
            return ErrorCode::NotAvailable.into();
        }
        let others_may_know = self.notes.others_may_know(cx);
        let known = self.stream(channel);
        let on_from = history.since.filter(|_| !history.reverse);
        let falls_short =
            known.zip(on_from).is_some_and(|(stream, since)| stream.falls_short_of(since));
        let publications = match known {
            _ if self.notes.may_lack_data(cx.now) || falls_short && others_may_know => {
                return ErrorCode::Internal.into();
            }
            Some(stream) if stream.reads_from(history.since) => stream.read(history),
            None if history.since.is_none() => vec![],
            _ if others_may_know => return ErrorCode::Internal.into(),
            _ => return ErrorCode::UnrecoverablePosition.into(),
        };
        self.when_begun(channel, options, cx, |position| Answer::History { publications, position })
    }

    /// Answers with a stream's last committed position. If there is no stream, it is made now. The answer waits until
    /// enough nodes know the stream.
    fn when_begun(
        &mut self,
        channel: &Channel,
        options: ChannelOptions,
        cx: &mut SlotContext<'_>,
        answer: impl FnOnce(Position) -> Answer,
    ) -> Answered {
        let Some(position) = self.stream(channel).map(Stream::committed) else {
            if let Some(code) = self.notes.refuses_more(self.id, false, cx.node) {
                return code.into();
            }
            let (epoch, index) = self.next_index();
            let epoch = StreamEpoch { epoch, index };
            let channel = channel.clone();
            self.hold(&mut cx.node.held).begin(&channel, options, epoch, cx.now);
            let place = Position { epoch, offset: 0 };
            let change = Change::Begin { channel: channel.clone(), options, epoch };
            self.log_change(index, change, Some(ChangePlace::Stream(channel, place)), cx);
            return Answered::When(place);
        };
        match self.uncommitted_beginning(position) {
            Some(place) => Answered::When(place),
            None => Answered::Now(answer(position)),
        }
    }

    /// The place of the change that began a stream, if it isn't committed yet: a `Begin`, or the first publication.
    /// `committed`: the stream's last committed position.
    fn uncommitted_beginning(&mut self, committed: Position) -> Option<Position> {
        if committed.offset > 0 {
            return None;
        }
        // An epoch has the index of the change that began it.
        let places = [committed, Position { offset: 1, ..committed }];
        places.into_iter().find(|place| {
            let waiting = self.notes.waiting_for(*place);
            waiting.is_some_and(|it| place.offset == 0 || it.index == place.epoch.index)
        })
    }
}

/// The lane of an answer. Deliveries must follow the answer to a subscriber, so that one stays in their lane.
fn lane_of(answer: &Answer) -> Lane {
    let is_read = matches!(answer, Answer::History { .. } | Answer::Presence(_));
    if is_read && answer.bytes() > BESIDE_BYTES { Lane::Bulk } else { Lane::Data }
}
