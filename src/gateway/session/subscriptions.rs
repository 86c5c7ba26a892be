//! The subscriptions of a connection, whoever began them, and the attempts to begin them.
use std::collections::{BTreeMap, BTreeSet};

use crate::delivery::event::{Ask, Recover};
use crate::mutant::{Rule, without};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::client::Push;
use crate::protocol::codes::{ErrorCode, Unsubscribe};
use crate::protocol::ids::ClientId;
use crate::protocol::message::ClientInfo;
use crate::small_map::SmallMap;

use super::requests::too_many;
use super::subscribe::AskedBy;
use super::{
    Asked, ClientSubscription, CommandRefusal, Effects, Kind, Scene, SubscriptionState,
    WantedPublications,
};
use crate::gateway::rules::Rules;
use crate::gateway::token::Lifetime;

/// See [`ClientSubscriptions::shown`].
type Shown = BTreeMap<Channel, (ClientInfo, ChannelOptions)>;

/// See the module.
#[derive(Debug, Default)]
pub(in crate::gateway) struct ClientSubscriptions {
    pub(super) all: SmallMap<Channel, ClientSubscription>,
    /// Counts the attempts.
    attempts: u64,
    crossed: Option<Box<CrossedAttempts>>,
}

/// Attempts that other commands or orders have crossed. Few connections ever have any.
#[derive(Debug, Default)]
struct CrossedAttempts {
    /// Further subscribe commands that get the answer to an attempt. SDKs of some versions take the first
    /// answer for a channel as the answer to their last command, so all commands get the same.
    doubles: Vec<(u64, u32)>,
    /// Attempts of the client that the server ended before they had an answer.
    withdrawn: BTreeSet<u64>,
}

/// The commands that get the answer to an attempt.
pub(super) struct AnsweredCommands {
    pub(super) ids: Vec<u32>,
    /// Whether the client has unsubscribed since.
    pub(super) dropped: bool,
}

impl ClientSubscriptions {
    /// Removes a subscription and stops its deliveries.
    pub(super) fn remove(
        &mut self,
        channel: &Channel,
        client: ClientId,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Option<ClientSubscription> {
        let subscription = self.all.remove(channel)?;
        if subscription.state.is_attached() {
            effects.let_go(channel.clone(), client, scene);
        }
        Some(subscription)
    }

    /// Removes all and stops their deliveries.
    pub(super) fn end(&mut self, client: ClientId, scene: Scene<'_>, effects: &mut Effects) {
        for (channel, subscription) in std::mem::take(&mut self.all) {
            if subscription.state.is_attached() {
                effects.let_go(channel, client, scene);
            }
        }
    }

    /// The number of a new attempt.
    pub(super) fn next_attempt(&mut self) -> u64 {
        self.attempts += 1;
        self.attempts
    }

    /// Whether the client may do what subscribers may. Commands are carried out in order, so a subscription
    /// counts as soon as the client has asked for it.
    pub(super) fn is_subscriber(&self, channel: &Channel) -> bool {
        self.all
            .get(channel)
            .is_some_and(|it| !matches!(it.state, SubscriptionState::Dropped { .. }))
    }

    /// Refuses a subscription of the client's own if it has one already, or `most` others. `gives_way`: one that the
    /// server began doesn't count.
    pub(super) fn must_have_place(
        &mut self,
        channel: &Channel,
        gives_way: bool,
        most: usize,
    ) -> Result<(), CommandRefusal> {
        match self.all.get(channel) {
            // The owner no longer counts the client as subscribed, so it may subscribe again.
            Some(subscription) if !subscription.state.is_attached() => {}
            Some(ClientSubscription { kind: Kind::ServerSide, .. }) if gives_way => {}
            // The client has given up its earlier command: an SDK doesn't ask twice.
            Some(ClientSubscription {
                kind,
                state: SubscriptionState::Asked { .. } | SubscriptionState::Dropped { .. },
                ..
            }) if *kind != Kind::ServerSide => {}
            Some(_) => return Err(CommandRefusal::because(ErrorCode::AlreadySubscribed, "")),
            None if self.count() >= most => {
                // Subscriptions that never came again make room.
                self.all.retain(|_, subscription| subscription.state != SubscriptionState::Awaited);
                if self.count() >= most {
                    let why = format!("the client has {most} channels already");
                    return Err(CommandRefusal::because(ErrorCode::LimitExceeded, why));
                }
            }
            None => {}
        }
        Ok(())
    }

    /// The server-side subscriptions for which the cores must be asked again.
    pub(super) fn unready(&self) -> impl Iterator<Item = (&Channel, &WantedPublications)> {
        self.all.iter().filter_map(|(channel, subscription)| match &subscription.state {
            SubscriptionState::Unready { wanted } => Some((channel, &**wanted)),
            _ => None,
        })
    }

    /// Whether there are any such.
    pub(in crate::gateway) fn has_unready(&self) -> bool {
        self.unready().next().is_some()
    }

    /// Counts the channels to which the client is subscribed or is about to be.
    fn count(&self) -> usize {
        self.all
            .values()
            .filter(|it| !matches!(it.state, SubscriptionState::Dropped { .. }))
            .count()
    }

    /// Whether the session has already asked the cores for the same subscription. Their answer then counts
    /// for this command, too. `most`: how many commands may wait so.
    pub(super) fn ask_again(
        &mut self,
        id: u32,
        channel: &Channel,
        kind: Kind,
        wanted: &WantedPublications,
        most: usize,
    ) -> Result<bool, CommandRefusal> {
        let asked = self.all.get_mut(channel).filter(|subscription| subscription.kind == kind);
        let Some(subscription) = asked else { return Ok(false) };
        let (SubscriptionState::Asked { attempt, wanted: before }
        | SubscriptionState::Dropped { attempt, wanted: before }) = &subscription.state
        else {
            return Ok(false);
        };
        // The answer suits other wishes, too: they only say what of it the client gets.
        if before.from != wanted.from {
            return Ok(false);
        }
        let doubles = &mut self.crossed.get_or_insert_default().doubles;
        if doubles.len() >= most {
            return Err(too_many());
        }
        let attempt = *attempt;
        subscription.state = SubscriptionState::Asked { attempt, wanted: Box::new(wanted.clone()) };
        doubles.push((attempt, id));
        Ok(true)
    }

    /// Finds out whom the answer to an attempt concerns. `None` = nobody any more, and the client has been told why.
    pub(super) fn answered(
        &mut self,
        asked: &AskedBy,
        effects: &mut Effects,
    ) -> Option<AnsweredCommands> {
        let doubles = self.crossed.iter_mut().flat_map(|crossed| {
            crossed.doubles.extract_if(.., |(attempt, _)| *attempt == asked.attempt)
        });
        let ids: Vec<_> = std::iter::once(asked.id).chain(doubles.map(|(_, id)| id)).collect();
        let (attempt, dropped) = match self.all.get(&asked.channel).map(|it| &it.state) {
            Some(SubscriptionState::Asked { attempt, .. }) => (*attempt, false),
            Some(SubscriptionState::Dropped { attempt, .. }) => (*attempt, true),
            _ => {
                // SDKs try again after an internal error, but not after `PermissionDenied`. They ignored the push that
                // told them of the end, because they weren't subscribed yet.
                let crossed = self.crossed.as_mut();
                let ended = match crossed.is_some_and(|it| it.withdrawn.remove(&asked.attempt)) {
                    false => {
                        CommandRefusal::because(ErrorCode::Internal, "it ended before it began")
                    }
                    true => CommandRefusal::because(
                        ErrorCode::PermissionDenied,
                        "the server has ended it",
                    ),
                };
                ids.iter().for_each(|id| effects.refuse(*id, ended.clone()));
                return None;
            }
        };
        if attempt == asked.attempt {
            return Some(AnsweredCommands { ids, dropped });
        }
        // The client has asked for something else since. The answer to that is for all its commands.
        self.crossed
            .get_or_insert_default()
            .doubles
            .extend(ids.into_iter().map(|id| (attempt, id)));
        None
    }

    /// Notes that the server has ended an attempt of the client.
    pub(super) fn withdraw(&mut self, attempt: u64) {
        self.crossed.get_or_insert_default().withdrawn.insert(attempt);
    }

    /// Stops deliveries of a stream that can't continue from the client's position. [`Self::tell_lapsed`]
    /// will make the client subscribe again.
    pub(in crate::gateway) fn lapse(
        &mut self,
        channel: &Channel,
        client: ClientId,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        let Some(subscription) = self.all.get_mut(channel) else { return };
        subscription.state = SubscriptionState::Lapsed;
        effects.let_go(channel.clone(), client, scene);
    }

    /// Makes the client subscribe again, unless it has ended or renewed the subscription itself.
    pub(in crate::gateway) fn tell_lapsed(&mut self, channel: &Channel, effects: &mut Effects) {
        let lapsed = self.all.get_mut(channel).filter(|it| it.state == SubscriptionState::Lapsed);
        if let Some(subscription) = lapsed {
            subscription.state = SubscriptionState::Awaited;
            let why = Unsubscribe::InsufficientState;
            effects.push(&Push::Unsubscribe { channel: channel.as_str(), why });
        }
    }

    /// How long the client's subscription to a channel goes on, if a token or a backend has said so.
    pub(super) fn lifetime_mut(&mut self, channel: &Channel) -> Option<&mut Lifetime> {
        Some(&mut self.all.get_mut(channel)?.grant.as_mut()?.lifetime)
    }

    /// When subscriptions end that have an end, in seconds of the Unix epoch.
    pub(in crate::gateway) fn ends(&self, rules: &Rules) -> impl Iterator<Item = (&Channel, u64)> {
        self.all.iter().filter_map(|(channel, subscription)| {
            let lifetime = subscription.grant.as_ref()?.lifetime;
            lifetime.expires?;
            let renewed = rules.renews(channel);
            Some((channel, lifetime.ends_at(renewed, rules.times.expired_subscription)?))
        })
    }

    /// The client as others see it in a channel, whether or not it is subscribed.
    pub(in crate::gateway) fn info_in(&self, channel: &Channel, client: &ClientInfo) -> ClientInfo {
        self.all.get(channel).map_or_else(|| client.clone(), |it| it.info(client))
    }

    /// How others see the client in each channel to which it is subscribed, with the channel's options.
    pub(super) fn shown(&self, client: &ClientInfo, scene: Scene<'_>) -> Shown {
        let active = self.all.iter().filter(|(_, it)| it.state == SubscriptionState::Active);
        let shown = active.filter_map(|(channel, subscription)| {
            let namespace = scene.rules.of(channel)?;
            let info = subscription.shown(client, &namespace)?;
            Some((channel.clone(), (info, namespace.options())))
        });
        shown.collect()
    }

    /// Tells the owners how others see the client now, where that was different `before`. An owner that knows the
    /// client replaces what it has, and tells nobody that the client joins.
    pub(super) fn show_anew(
        &self,
        before: &Shown,
        client: &ClientInfo,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        let now = self.shown(client, scene).into_iter();
        for (channel, (info, options)) in now.filter(|(it, shown)| before.get(it) != Some(shown)) {
            let (client, recover) = (client.client, Recover::No);
            let ask = Ask::Subscribe { client, info: Some(info), recover };
            effects.asks.push(Asked { channel, options, ask, expects: None });
        }
    }
}

impl Effects {
    /// Stops deliveries, here and from the owner.
    pub(super) fn let_go(&mut self, channel: Channel, client: ClientId, scene: Scene<'_>) {
        self.left.push(channel.clone());
        if without(Rule::EndIsTold) {
            return;
        }
        // The namespace may be gone since the client subscribed. The cores don't need its options for this.
        let options = scene.rules.of(&channel).map(|n| n.options()).unwrap_or_default();
        self.asks.push(Asked { channel, options, ask: Ask::Unsubscribe { client }, expects: None });
    }
}
