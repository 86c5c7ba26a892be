//! The subscriptions of a connection, whoever began them, and the attempts to begin them.
use std::collections::{BTreeMap, BTreeSet};

use crate::delivery::event::{Recover, RequestKind};
use crate::mutant::{Rule, without};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::client::Push;
use crate::protocol::codes::{ErrorCode, UnsubscribeCode};
use crate::protocol::ids::ClientId;
use crate::protocol::message::ClientInfo;
use crate::small_map::SmallMap;

use super::requests::too_many_requests;
use super::subscribe::PendingSubscribe;
use super::{
    ClientSubscription, CommandRefusal, Context, Effects, OutboundRequest, SubscribeParams,
    SubscriptionKind, SubscriptionState,
};
use crate::gateway::rules::Rules;
use crate::gateway::token::Lifetime;

/// See [`ClientSubscriptions::presence_infos`].
type PresenceInfos = BTreeMap<Channel, (ClientInfo, ChannelOptions)>;

/// See the module.
#[derive(Debug, Default)]
pub(in crate::gateway) struct ClientSubscriptions {
    pub(super) all: SmallMap<Channel, ClientSubscription>,
    /// Counts the attempts.
    attempts: u64,
    racing: Option<Box<RacingAttempts>>,
}

/// Attempts that other commands or orders have crossed. Few connections ever have any.
#[derive(Debug, Default)]
struct RacingAttempts {
    /// Further subscribe commands that get the answer to an attempt. SDKs of some versions take the first
    /// answer for a channel as the answer to their last command, so all commands get the same.
    duplicates: Vec<(u64, u32)>,
    /// Attempts of the client that the server ended before they had an answer.
    aborted: BTreeSet<u64>,
}

/// The commands that get the answer to an attempt.
pub(super) struct WaitingCommands {
    pub(super) ids: Vec<u32>,
    /// Whether the client has unsubscribed since.
    pub(super) cancelled: bool,
}

impl ClientSubscriptions {
    /// Removes a subscription and stops its deliveries.
    pub(super) fn remove(
        &mut self,
        channel: &Channel,
        client: ClientId,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Option<ClientSubscription> {
        let subscription = self.all.remove(channel)?;
        if subscription.state.is_attached() {
            effects.detach(channel.clone(), client, ctx);
        }
        Some(subscription)
    }

    /// Removes all and stops their deliveries.
    pub(super) fn remove_all(&mut self, client: ClientId, ctx: Context<'_>, effects: &mut Effects) {
        for (channel, subscription) in std::mem::take(&mut self.all) {
            if subscription.state.is_attached() {
                effects.detach(channel, client, ctx);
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
            .is_some_and(|it| !matches!(it.state, SubscriptionState::Cancelled { .. }))
    }

    /// Refuses a subscription of the client's own if it has one already, or `max` others. `is_replaceable`: one that the
    /// server began doesn't count.
    pub(super) fn check_can_add(
        &mut self,
        channel: &Channel,
        is_replaceable: bool,
        max: usize,
    ) -> Result<(), CommandRefusal> {
        match self.all.get(channel) {
            // The owner no longer counts the client as subscribed, so it may subscribe again.
            Some(subscription) if !subscription.state.is_attached() => {}
            Some(ClientSubscription { kind: SubscriptionKind::ServerSide, .. })
                if is_replaceable => {}
            // The client has given up its earlier command: an SDK doesn't ask twice.
            Some(ClientSubscription {
                kind,
                state: SubscriptionState::Pending { .. } | SubscriptionState::Cancelled { .. },
                ..
            }) if *kind != SubscriptionKind::ServerSide => {}
            Some(_) => return Err(CommandRefusal::new(ErrorCode::AlreadySubscribed, "")),
            None if self.count() >= max => {
                // Subscriptions that never came again make room.
                self.all.retain(|_, subscription| {
                    subscription.state != SubscriptionState::AwaitingResubscribe
                });
                if self.count() >= max {
                    let reason = format!("the client has {max} channels already");
                    return Err(CommandRefusal::new(ErrorCode::LimitExceeded, reason));
                }
            }
            None => {}
        }
        Ok(())
    }

    /// The server-side subscriptions for which the cores must be asked again.
    pub(super) fn not_ready(&self) -> impl Iterator<Item = (&Channel, &SubscribeParams)> {
        self.all.iter().filter_map(|(channel, subscription)| match &subscription.state {
            SubscriptionState::NotReady { params } => Some((channel, &**params)),
            _ => None,
        })
    }

    /// Whether there are any such.
    pub(in crate::gateway) fn needs_retry(&self) -> bool {
        self.not_ready().next().is_some()
    }

    /// Counts the channels to which the client is subscribed or is about to be.
    fn count(&self) -> usize {
        self.all
            .values()
            .filter(|it| !matches!(it.state, SubscriptionState::Cancelled { .. }))
            .count()
    }

    /// Whether the session has already asked the cores for the same subscription. Their answer then counts
    /// for this command, too. `max`: how many commands may wait so.
    pub(super) fn coalesce(
        &mut self,
        id: u32,
        channel: &Channel,
        kind: SubscriptionKind,
        params: &SubscribeParams,
        max: usize,
    ) -> Result<bool, CommandRefusal> {
        let existing = self.all.get_mut(channel).filter(|subscription| subscription.kind == kind);
        let Some(subscription) = existing else { return Ok(false) };
        let (SubscriptionState::Pending { attempt, params: previous }
        | SubscriptionState::Cancelled { attempt, params: previous }) = &subscription.state
        else {
            return Ok(false);
        };
        // The answer suits other wishes, too: they only say what of it the client gets.
        if previous.from != params.from {
            return Ok(false);
        }
        let duplicates = &mut self.racing.get_or_insert_default().duplicates;
        if duplicates.len() >= max {
            return Err(too_many_requests());
        }
        let attempt = *attempt;
        subscription.state =
            SubscriptionState::Pending { attempt, params: Box::new(params.clone()) };
        duplicates.push((attempt, id));
        Ok(true)
    }

    /// Finds out whom the answer to an attempt concerns. `None` = nobody any more, and the client has been told why.
    pub(super) fn resolve_attempt(
        &mut self,
        subscribe: &PendingSubscribe,
        effects: &mut Effects,
    ) -> Option<WaitingCommands> {
        let duplicates = self.racing.iter_mut().flat_map(|racing| {
            racing.duplicates.extract_if(.., |(attempt, _)| *attempt == subscribe.attempt)
        });
        let ids: Vec<_> =
            std::iter::once(subscribe.id).chain(duplicates.map(|(_, id)| id)).collect();
        let (attempt, cancelled) = match self.all.get(&subscribe.channel).map(|it| &it.state) {
            Some(SubscriptionState::Pending { attempt, .. }) => (*attempt, false),
            Some(SubscriptionState::Cancelled { attempt, .. }) => (*attempt, true),
            _ => {
                // SDKs try again after an internal error, but not after `PermissionDenied`. They ignored the push that
                // told them of the end, because they weren't subscribed yet.
                let racing = self.racing.as_mut();
                let refusal = match racing.is_some_and(|it| it.aborted.remove(&subscribe.attempt)) {
                    false => CommandRefusal::new(ErrorCode::Internal, "it ended before it began"),
                    true => {
                        CommandRefusal::new(ErrorCode::PermissionDenied, "the server has ended it")
                    }
                };
                ids.iter().for_each(|id| effects.refuse(*id, refusal.clone()));
                return None;
            }
        };
        if attempt == subscribe.attempt {
            return Some(WaitingCommands { ids, cancelled });
        }
        // The client has asked for something else since. The answer to that is for all its commands.
        self.racing
            .get_or_insert_default()
            .duplicates
            .extend(ids.into_iter().map(|id| (attempt, id)));
        None
    }

    /// Notes that the server has ended an attempt of the client.
    pub(super) fn abort_attempt(&mut self, attempt: u64) {
        self.racing.get_or_insert_default().aborted.insert(attempt);
    }

    /// Stops deliveries of a stream that can't continue from the client's position. [`Self::send_resubscribe`]
    /// will make the client subscribe again.
    pub(in crate::gateway) fn invalidate(
        &mut self,
        channel: &Channel,
        client: ClientId,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let Some(subscription) = self.all.get_mut(channel) else { return };
        subscription.state = SubscriptionState::Invalidated;
        effects.detach(channel.clone(), client, ctx);
    }

    /// Makes the client subscribe again, unless it has ended or renewed the subscription itself.
    pub(in crate::gateway) fn send_resubscribe(
        &mut self,
        channel: &Channel,
        effects: &mut Effects,
    ) {
        let invalidated =
            self.all.get_mut(channel).filter(|it| it.state == SubscriptionState::Invalidated);
        if let Some(subscription) = invalidated {
            subscription.state = SubscriptionState::AwaitingResubscribe;
            let reason = UnsubscribeCode::InsufficientState;
            effects.push(&Push::Unsubscribe { channel: channel.as_str(), reason });
        }
    }

    /// How long the client's subscription to a channel goes on, if a token or a backend has said so.
    pub(super) fn lifetime_mut(&mut self, channel: &Channel) -> Option<&mut Lifetime> {
        Some(&mut self.all.get_mut(channel)?.grant.as_mut()?.lifetime)
    }

    /// When subscriptions end that have an end, in seconds of the Unix epoch.
    pub(in crate::gateway) fn expiries(
        &self,
        rules: &Rules,
    ) -> impl Iterator<Item = (&Channel, u64)> {
        self.all.iter().filter_map(|(channel, subscription)| {
            let lifetime = subscription.grant.as_ref()?.lifetime;
            lifetime.expires_at?;
            let renewable = rules.has_sub_refresh_hook(channel);
            Some((
                channel,
                lifetime.closes_at(renewable, rules.timeouts.subscription_expiry_grace)?,
            ))
        })
    }

    /// The client as others see it in a channel, whether or not it is subscribed.
    pub(in crate::gateway) fn info_in(&self, channel: &Channel, client: &ClientInfo) -> ClientInfo {
        self.all.get(channel).map_or_else(|| client.clone(), |it| it.info(client))
    }

    /// How others see the client in each channel to which it is subscribed, with the channel's options.
    pub(super) fn presence_infos(&self, client: &ClientInfo, ctx: Context<'_>) -> PresenceInfos {
        let active = self.all.iter().filter(|(_, it)| it.state == SubscriptionState::Active);
        let infos = active.filter_map(|(channel, subscription)| {
            let namespace = ctx.rules.namespace(channel)?;
            let info = subscription.presence_info(client, &namespace)?;
            Some((channel.clone(), (info, namespace.options())))
        });
        infos.collect()
    }

    /// Tells the owners how others see the client now, where that was different `previous`. An owner that knows the
    /// client replaces what it has, and tells nobody that the client joins.
    pub(super) fn update_presence(
        &self,
        before: &PresenceInfos,
        client: &ClientInfo,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let current = self.presence_infos(client, ctx).into_iter();
        for (channel, (info, options)) in
            current.filter(|(it, entry)| before.get(it) != Some(entry))
        {
            let (client, recover) = (client.client, Recover::No);
            let request_kind = RequestKind::Subscribe { client, info: Some(info), recover };
            effects.requests.push(OutboundRequest {
                channel,
                options,
                kind: request_kind,
                expected_reply: None,
            });
        }
    }
}

impl Effects {
    /// Stops deliveries, here and from the owner.
    pub(super) fn detach(&mut self, channel: Channel, client: ClientId, ctx: Context<'_>) {
        self.unsubscribed.push(channel.clone());
        if without(Rule::ReportUnsubscribe) {
            return;
        }
        // The namespace may be gone since the client subscribed. The cores don't need its options for this.
        let options = ctx.rules.namespace(&channel).map(|n| n.options()).unwrap_or_default();
        self.requests.push(OutboundRequest {
            channel,
            options,
            kind: RequestKind::Unsubscribe { client },
            expected_reply: None,
        });
    }
}
