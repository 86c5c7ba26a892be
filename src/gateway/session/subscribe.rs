//! The client's own subscriptions: who may have one, how it begins, and what the client is told. `ending` has
//! how it ends.
use std::sync::Arc;

use crate::config::channels::Namespace;
use crate::config::rights::Right;
use crate::delivery::event::{Ask, Recover, Reply};
use crate::hooks::{Backend, Question};
use crate::protocol::channel::Channel;
use crate::protocol::client::command::{
    FLAG_CHANNEL_COMPACTION, FLAG_REJECT_UNRECOVERED, SubscribeRequest,
};
use crate::protocol::client::{ClientReply, Content, Push, SubscribeResult};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Position;
use crate::protocol::message::Publication;
use crate::protocol::peer::Subscribed;

use super::frames::FRAME_BYTES;
use super::subscription::{can_recover, ends};
use super::subscriptions::AnsweredCommands;
use super::{
    Asked, ClientSubscription, CommandRefusal, Effects, Expects, Joined, Kind, Last, Scene,
    Session, SubscriptionState, WantedPublications, Wishes, channel, namespace,
};
use crate::gateway::token::granted::subscribed;
use crate::gateway::token::{Grant, TokenError};

/// A subscribe command that waits for the cores.
#[derive(Debug)]
pub(in crate::gateway) struct AskedBy {
    pub(super) channel: Channel,
    pub(super) id: u32,
    pub(super) attempt: u64,
    pub(super) was_recovering: bool,
    pub(super) reject_unrecovered: bool,
}

impl Session {
    pub(super) fn subscribe(
        &mut self,
        id: u32,
        request: &SubscribeRequest<'_>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let channel = channel(&request.channel)?;
        if request.kind != 0 {
            let why = "subscriptions other than to a stream aren't served";
            return Err(CommandRefusal::because(ErrorCode::NotAvailable, why));
        }
        scene.must_have_memory(0)?;
        let mut grant = self.granted(&channel, &request.token, scene)?;
        if grant.is_none()
            && let Some(backend) = scene.decides_about(&channel)
        {
            // Without a place for the subscription, there is nothing to decide.
            self.may_subscribe(&channel, true, scene)?;
            let question =
                Question { channel: channel.as_str(), repeatable: true, ..Question::default() };
            let Some(told) = self.consult(id, backend, question, scene, effects)? else {
                return Ok(());
            };
            grant = told.read(backend, |result| scene.granted(&channel, result))?;
        }
        let namespace = self.may_subscribe(&channel, grant.is_some(), scene)?;
        let wishes = Wishes::of(request, &channel, &namespace, scene)?;
        let grant = grant.and_then(Grant::if_any);
        let recoverable = can_recover(grant.as_deref(), &namespace);
        let kind = match (recoverable, self.about.has_sdk("js")) {
            (false, _) => Kind::Plain,
            // With a filter, the client may not want the publication that tells the epoch.
            (true, true) if request.flag & FLAG_CHANNEL_COMPACTION != 0 && request.tf.is_none() => {
                Kind::EpochAware
            }
            (true, _) => Kind::Resubscribing,
        };
        let from = if recoverable { recover(request) } else { Recover::No };
        let wanted = Box::new(WantedPublications { from, wishes, last: Last::No });
        let most = scene.rules.bounds.requests();
        if self.subscriptions.ask_again(id, &channel, kind, &wanted, most)? {
            if let Some(subscription) = self.subscriptions.all.get_mut(&channel) {
                subscription.set_grant(grant, effects);
            }
            return Ok(());
        }
        let attempt = self.subscriptions.next_attempt();
        effects.ends_anew |= ends(grant.as_deref());
        let subscription =
            ClientSubscription { state: SubscriptionState::Asked { attempt, wanted }, kind, grant };
        let by = AskedBy {
            channel: channel.clone(),
            id,
            attempt,
            was_recovering: from != Recover::No,
            reject_unrecovered: request.flag & FLAG_REJECT_UNRECOVERED != 0,
        };
        let ask = Ask::Subscribe {
            client: self.info.client,
            info: subscription.shown(&self.info, &namespace),
            recover: from,
        };
        let expects = Some(Expects::Subscribe(by));
        let asked = Asked { channel: channel.clone(), options: namespace.options(), ask, expects };
        self.requests.ask(asked, &scene.rules.bounds, effects)?;
        let before = self.subscriptions.all.insert(channel.clone(), subscription);
        if recoverable && before.is_some_and(|before| before.kind == Kind::ServerSide) {
            // Clears the client's position in the server-side subscription, which would never move again.
            let result = SubscribeResult::default();
            effects.push(&Push::Subscribe { channel: channel.as_str(), result });
        }
        Ok(())
    }

    /// Whether the client may subscribe. `granted`: a token for this channel says so, which counts more than
    /// the channel's options and name.
    pub(super) fn may_subscribe(
        &mut self,
        channel: &Channel,
        granted: bool,
        scene: Scene<'_>,
    ) -> Result<Namespace, CommandRefusal> {
        let gives_way = self.assignments.gives_way(channel);
        let most = scene.rules.bounds.channels();
        self.subscriptions.must_have_place(channel, gives_way, most)?;
        let namespace = namespace(channel, scene)?;
        if granted && channel.inbox_user().is_none() {
            return Ok(namespace);
        }
        if scene.rules.tokens.is_private(channel.as_str()) {
            let why =
                "channels whose names begin so need a subscription token: see token.private_prefix";
            return Err(CommandRefusal::because(ErrorCode::PermissionDenied, why));
        }
        self.requester(scene).must_have(Right::Subscribe, channel, &namespace)?;
        Ok(namespace)
    }

    pub(super) fn subscribed(
        &mut self,
        asked: AskedBy,
        reply: Reply,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        let answered = self.subscriptions.answered(&asked, effects);
        let Some(AnsweredCommands { ids, dropped }) = answered else { return };
        let channel = &asked.channel;
        let result = match reply {
            Reply::Subscribed(answer)
                if !answer.recovered && asked.reject_unrecovered && asked.was_recovering =>
            {
                Err(ErrorCode::UnrecoverablePosition)
            }
            Reply::Subscribed(answer) => Ok(answer),
            refused => Err(refusal(&refused)),
        };
        let error = result.as_ref().err().copied();
        match (result, self.subscriptions.all.get_mut(channel)) {
            (Ok(answer), Some(subscription)) => {
                subscription.begin(&ids, channel, asked.was_recovering, answer, scene, effects);
            }
            (Err(code), _) => {
                ids.iter().for_each(|id| effects.reply(*id, &ClientReply::Error(code)))
            }
            (Ok(_), None) => {}
        }
        if dropped || error.is_some() {
            let again = !dropped && error.is_some_and(ErrorCode::temporary);
            self.give_up(channel, again, scene, effects);
        }
    }
}

impl ClientSubscription {
    /// Begins the deliveries that an answer allows, and tells the client so.
    fn begin(
        &mut self,
        ids: &[u32],
        channel: &Channel,
        was_recovering: bool,
        answer: Subscribed,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        let Subscribed { position, recovered, publications, user } = answer;
        let before = std::mem::replace(&mut self.state, SubscriptionState::Active);
        let (SubscriptionState::Asked { wanted, .. } | SubscriptionState::Dropped { wanted, .. }) =
            before
        else {
            return;
        };
        let (wishes, kind) = (wanted.wishes, self.kind);
        let delta = wishes.as_ref().is_some_and(|wishes| wishes.delta);
        let wanted = wishes.as_ref().and_then(|wishes| wishes.wanted(&publications));
        let publications = wanted.as_ref().unwrap_or(&publications);
        effects.joined.push(Joined { channel: channel.clone(), kind, wishes });
        let data = self.data(&user);
        let (with_answer, behind) = split(publications, &mut { FRAME_BYTES });
        let result = SubscribeResult {
            position: place_before(position.filter(|_| kind != Kind::Plain), publications),
            was_recovering,
            recovered: was_recovering && recovered,
            publications: with_answer,
            delta,
            data: &data,
            ttl: self.grant.as_ref().and_then(|grant| {
                grant.lifetime.ttl(scene.rules.renews(channel), scene.unix_seconds())
            }),
        };
        for (number, id) in ids.iter().enumerate() {
            // SDKs use either the first answer or the last.
            let heeded = number == 0 || number == ids.len() - 1;
            let publications = if heeded { with_answer } else { &[] };
            effects.reply(*id, &ClientReply::Subscribe(SubscribeResult { publications, ..result }));
        }
        let content = if delta { Content::Kept } else { Content::Plain };
        effects.push_all(channel, behind, content);
    }
}

impl<'a> Scene<'a> {
    /// The backend that decides who may subscribe to a channel without a token. A name that lists users has decided
    /// already, and private channels need a token.
    pub(super) fn decides_about(self, channel: &Channel) -> Option<&'a Arc<Backend>> {
        let namespace = self.rules.channels.of(channel)?;
        let backend = self.rules.hooks.of(&namespace.subscribe_hook)?;
        let name = channel.as_str();
        let decided = name.contains('#') || self.rules.tokens.is_private(name);
        (!decided).then_some(backend)
    }

    /// The client's grant in a channel by the word of that backend.
    fn granted(self, channel: &Channel, result: &str) -> Result<Grant, TokenError> {
        let grant = subscribed(result)?;
        self.check_time(grant.lifetime.expires, self.rules.renews(channel))?;
        Ok(grant.kept(&self.rules.memory))
    }
}

/// The error code of a reply that isn't the expected one.
pub(super) fn refusal(reply: &Reply) -> ErrorCode {
    match reply {
        Reply::Failed(code) => *code,
        _ => ErrorCode::Internal,
    }
}

/// The position from which a client wants to recover. No node gave the epochs of other servers, nor the `_`
/// that SDKs send when their state is no longer valid.
pub(super) fn recover(request: &SubscribeRequest<'_>) -> Recover {
    match request.epoch.parse() {
        _ if !request.recover => Recover::No,
        _ if request.epoch.is_empty() => Recover::Offset(request.offset),
        Ok(epoch) => Recover::From(Position { epoch, offset: request.offset }),
        Err(_) => Recover::Unknown,
    }
}

/// Splits off the publications that fit into a frame with others. The rest must follow that frame. If the
/// connection ends in between, the client continues behind the last publication that it has.
pub(super) fn split<'a>(
    publications: &'a [Publication],
    room: &mut usize,
) -> (&'a [Publication], &'a [Publication]) {
    let fits = publications.iter().take_while(|publication| {
        let left = room.checked_sub(publication.bytes());
        *room = left.unwrap_or(0);
        left.is_some()
    });
    publications.split_at(fits.count())
}

/// The position before the publications of a reply. Each publication moves the client on, so a client whose
/// connection ends in between continues at the right place. It has seen everything before the first of them
/// in the present epoch's line; otherwise that would be among them.
pub(super) fn place_before(
    position: Option<Position>,
    publications: &[Publication],
) -> Option<Position> {
    let first = publications.first().map(|publication| publication.offset.saturating_sub(1));
    position.map(|top| Position { offset: first.unwrap_or(top.offset), ..top })
}
