//! All subscriptions of a connection, client-side and server-side, and their pending attempts. An *attempt* is one
//! numbered subscribe request to the state machines.
use std::collections::{BTreeMap, BTreeSet};

use super::assignments::Assignments;
use crate::mutant::{Rule, is_disabled};
use orbweb_centrifuge::Push;
use orbweb_delivery::event::{Recover, RequestKind};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::{DisconnectCode, ErrorCode, UnsubscribeCode};
use orbweb_protocol::ids::{ClientId, Position};
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::peer::Subscribed;
use orbweb_protocol::small_map::SmallMap;

use super::effects::PendingSubscribe;
use super::requests::too_many_requests;
use super::{
    ClientSubscription, CommandRefusal, Context, Effects, OutboundRequest, SubscribeParams,
    SubscriptionKind, SubscriptionState,
};
use crate::rules::Rules;
use crate::token::{Grant, Lifetime};

/// See [`ClientSubscriptions::presence_infos`].
type PresenceInfos = BTreeMap<Channel, (ClientInfo, ChannelOptions)>;

/// The subscriptions of one connection, by channel.
#[derive(Debug, Default)]
pub(crate) struct ClientSubscriptions {
    pub(super) all: SmallMap<Channel, ClientSubscription>,
    /// The number of the latest attempt.
    attempts: u64,
    racing: Option<Box<RacingAttempts>>,
}

/// After a merge, a stream may end with publications that a client has seen on its own branch. The owner omits them, so
/// the client's SDK stays at the position before them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Skip {
    /// The position that the SDK has.
    pub(crate) from: Position,
    /// The position that the client has really reached.
    pub(crate) to: Position,
}

impl Skip {
    /// The publications that a response omits at its end, if any.
    pub(super) fn of(response: &Subscribed) -> Option<Self> {
        let (to, last) = response.position.zip(response.publications.last())?;
        let from = Position { offset: last.offset, ..to };
        (from != to).then_some(Self { from, to })
    }
}

/// Attempts that raced with other client commands, with control commands or with a merge. Few connections have any.
#[derive(Debug, Default)]
struct RacingAttempts {
    /// Duplicate subscribe commands that share the reply to an attempt. Some SDK versions treat the first reply for a
    /// channel as the reply to their last command, so all commands get the same reply.
    duplicates: Vec<(u64, u32)>,
    /// Client attempts that the server aborted before their reply arrived.
    aborted: BTreeSet<u64>,
    /// The publications that the last reply or catch-up of a subscription has omitted at its end.
    skips: BTreeMap<Channel, Skip>,
}

/// The commands that get the reply to an attempt.
pub(super) struct WaitingCommands {
    pub(super) ids: Vec<u32>,
    /// Whether the client has unsubscribed in the meantime.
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
        self.set_skip(channel, None);
        if subscription.state.is_known_to_owner() {
            effects.stop_deliveries(channel.clone(), client, ctx);
        }
        Some(subscription)
    }

    /// Removes all subscriptions and stops their deliveries.
    pub(super) fn remove_all(&mut self, client: ClientId, ctx: Context<'_>, effects: &mut Effects) {
        for (channel, subscription) in std::mem::take(&mut self.all) {
            if subscription.state.is_known_to_owner() {
                effects.stop_deliveries(channel, client, ctx);
            }
        }
    }

    /// The channels of all subscriptions, in any state.
    pub(crate) fn channels(&self) -> impl Iterator<Item = &Channel> {
        self.all.iter().map(|(channel, _)| channel)
    }

    /// Allocates the number of a new attempt.
    pub(super) fn next_attempt(&mut self) -> u64 {
        self.attempts += 1;
        self.attempts
    }

    /// Whether the client has a subscriber's permissions. Commands execute in order, so a subscription counts as soon
    /// as the client has requested it.
    pub(super) fn is_subscriber(&self, channel: &Channel) -> bool {
        self.all
            .get(channel)
            .is_some_and(|it| !matches!(it.state, SubscriptionState::Cancelled { .. }))
    }

    /// Refuses a subscription that the client requests if it is already subscribed, or has reached its limit. The channels
    /// that the server assigns have their own limits, so that they take no place that the client needs after a reconnect.
    pub(super) fn check_can_add(
        &mut self,
        channel: &Channel,
        assignments: &Assignments,
        ctx: Context<'_>,
    ) -> Result<(), CommandRefusal> {
        let (is_replaceable, max) =
            (assignments.is_replaceable(channel), ctx.rules.client_limits.channels());
        match self.all.get(channel) {
            // The owner no longer counts the client as subscribed, so it may subscribe again.
            Some(subscription) if !subscription.state.is_known_to_owner() => {}
            Some(ClientSubscription { kind: SubscriptionKind::ServerSide, .. })
                if is_replaceable => {}
            // The client has given up waiting for its earlier command: otherwise an SDK doesn't subscribe twice.
            Some(ClientSubscription {
                kind,
                state: SubscriptionState::Pending { .. } | SubscriptionState::Cancelled { .. },
                ..
            }) if *kind != SubscriptionKind::ServerSide => {}
            Some(_) => return Err(CommandRefusal::new(ErrorCode::AlreadySubscribed, "")),
            None if self.count(assignments) >= max => {
                // Evict the entries for which the client never resubscribed.
                self.all.retain(|_, subscription| {
                    subscription.state != SubscriptionState::AwaitingResubscribe
                });
                if self.count(assignments) >= max {
                    let reason = format!(
                        "the client already has {max} channels, which is `client.channels_max`"
                    );
                    return Err(CommandRefusal::new(ErrorCode::LimitExceeded, reason));
                }
            }
            None => {}
        }
        Ok(())
    }

    /// The channels of the server-side subscriptions that must be retried.
    pub(super) fn not_ready(&self) -> impl Iterator<Item = &Channel> {
        let not_ready = self
            .all
            .iter()
            .filter(|(_, it)| matches!(it.state, SubscriptionState::NotReady { .. }));
        not_ready.map(|(channel, _)| channel)
    }

    /// Whether any server-side subscription must be retried.
    pub(crate) fn needs_retry(&self) -> bool {
        self.not_ready().next().is_some()
    }

    /// Whether every subscription can recover from a position.
    pub(crate) fn are_recoverable(&self, rules: &Rules) -> bool {
        self.all.iter().all(|(channel, subscription)| {
            let grant = subscription.grant.as_deref();
            // The reply to a subscription has the user's current status.
            channel.status_user().is_some()
                || rules
                    .channels
                    .of(channel)
                    .is_some_and(|it| super::subscription::can_recover(grant, it))
        })
    }

    /// Counts the channels to which the client is subscribed or is about to be, except those that the server assigns.
    fn count(&self, assignments: &Assignments) -> usize {
        let own = self.all.iter().filter(|(channel, _)| !assignments.is_from_server(channel));
        own.filter(|(_, it)| !matches!(it.state, SubscriptionState::Cancelled { .. })).count()
    }

    /// Attaches a command to a pending request for the same subscription, so that both share one reply. Returns false
    /// if there is no such request. At most `max` commands may wait this way.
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
        // The delivery options may differ, because they only select what the client gets from the reply.
        if previous.recover() != params.recover() {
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

    /// Finds the commands that wait for the reply to an attempt. `None` = the attempt is obsolete, and its commands
    /// were refused or moved to a newer attempt.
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
                // SDKs retry after an internal error, but not after `PermissionDenied`. They ignored the unsubscribe
                // push, because they weren't subscribed yet.
                let racing = self.racing.as_mut();
                let refusal = match racing.is_some_and(|it| it.aborted.remove(&subscribe.attempt)) {
                    false => CommandRefusal::new(
                        ErrorCode::Internal,
                        "the subscription ended while pending",
                    ),
                    true => CommandRefusal::new(
                        ErrorCode::PermissionDenied,
                        "the server ended the subscription",
                    ),
                };
                for id in &ids {
                    effects.refuse(*id, refusal.clone());
                }
                return None;
            }
        };
        if attempt == subscribe.attempt {
            return Some(WaitingCommands { ids, cancelled });
        }
        // The client has made a different request since. All its commands get the reply to that one.
        self.racing
            .get_or_insert_default()
            .duplicates
            .extend(ids.into_iter().map(|id| (attempt, id)));
        None
    }

    /// Records what the reply or a catch-up of a subscription has omitted at its end.
    pub(crate) fn set_skip(&mut self, channel: &Channel, skip: Option<Skip>) {
        match (skip, &mut self.racing) {
            (Some(skip), racing) => {
                racing.get_or_insert_default().skips.insert(channel.clone(), skip);
            }
            (None, Some(racing)) => {
                racing.skips.remove(channel);
            }
            (None, None) => {}
        }
    }

    /// Where a client really is that subscribes again from this position.
    pub(super) fn after_skip(&self, channel: &Channel, from: Recover) -> Recover {
        match self.racing.as_ref().and_then(|racing| racing.skips.get(channel)) {
            Some(skip) if from == Recover::From(skip.from) && !is_disabled(Rule::RememberSkip) => {
                Recover::From(skip.to)
            }
            _ => from,
        }
    }

    /// Records that the server aborted a client's attempt.
    pub(super) fn abort_attempt(&mut self, attempt: u64) {
        self.racing.get_or_insert_default().aborted.insert(attempt);
    }

    /// Stops deliveries of a stream that can't continue from the client's position. [`Self::send_resubscribe`] later
    /// makes the client resubscribe.
    pub(crate) fn invalidate(
        &mut self,
        channel: &Channel,
        client: ClientId,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let Some(subscription) = self.all.get_mut(channel) else { return };
        subscription.state = SubscriptionState::Invalidated;
        effects.stop_deliveries(channel.clone(), client, ctx);
    }

    /// Makes the client resubscribe, unless it has already unsubscribed or resubscribed.
    pub(crate) fn send_resubscribe(&mut self, channel: &Channel, effects: &mut Effects) {
        let invalidated =
            self.all.get_mut(channel).filter(|it| it.state == SubscriptionState::Invalidated);
        if let Some(subscription) = invalidated {
            subscription.state = SubscriptionState::AwaitingResubscribe;
            let reason = UnsubscribeCode::InsufficientState;
            effects.push(&Push::Unsubscribe { channel: channel.as_str(), reason });
        }
    }

    /// Replaces the grant of a subscription. If that changes what the client may receive, the client starts again from
    /// its position.
    pub(super) fn update_grant(
        &mut self,
        channel: &Channel,
        grant: Option<Box<Grant>>,
        client: ClientId,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let Some(subscription) = self.all.get_mut(channel) else { return };
        let restrictions = |grant: &Option<Box<Grant>>| {
            grant.as_ref().map_or((None, false), |it| (it.filter.clone(), it.mutes_join_leave))
        };
        let is_changed = restrictions(&subscription.grant) != restrictions(&grant);
        subscription.set_grant(grant, effects);
        match subscription.kind {
            _ if !is_changed || !subscription.state.is_known_to_owner() => {}
            SubscriptionKind::ServerSide => effects.close = Some(DisconnectCode::InsufficientState),
            _ => {
                self.invalidate(channel, client, ctx, effects);
                self.send_resubscribe(channel, effects);
            }
        }
    }

    /// The lifetime of the subscription to a channel, if a token or a backend set one.
    pub(super) fn lifetime_mut(&mut self, channel: &Channel) -> Option<&mut Lifetime> {
        Some(&mut self.all.get_mut(channel)?.grant.as_mut()?.lifetime)
    }

    /// The expiry time of each subscription that has one, in seconds since the Unix epoch.
    pub(crate) fn expiries(&self, rules: &Rules) -> impl Iterator<Item = (&Channel, u64)> {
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

    /// The client's info in a channel, whether or not it is subscribed.
    pub(crate) fn info_in(&self, channel: &Channel, client: &ClientInfo) -> ClientInfo {
        self.all.get(channel).map_or_else(|| client.clone(), |it| it.info(client))
    }

    /// The client's presence info in each channel with an active subscription, with the channel's options.
    pub(super) fn presence_infos(&self, client: &ClientInfo, ctx: Context<'_>) -> PresenceInfos {
        let active = self.all.iter().filter(|(_, it)| it.state == SubscriptionState::Active);
        let infos = active.filter_map(|(channel, subscription)| {
            let namespace = ctx.rules.namespace(channel)?;
            let info = subscription.presence_info(client, &namespace)?;
            Some((channel.clone(), (info, namespace.options())))
        });
        infos.collect()
    }

    /// Sends the owners the presence info that differs from `before`. An owner that knows the client replaces the entry
    /// and emits no join event.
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
    /// Stops deliveries, both in this shard and from the owner.
    pub(super) fn stop_deliveries(&mut self, channel: Channel, client: ClientId, ctx: Context<'_>) {
        self.unsubscribed.push(channel.clone());
        if is_disabled(Rule::ReportUnsubscribe) {
            return;
        }
        // The namespace may have been removed since the client subscribed. Unsubscribing doesn't need its options.
        let options = ctx.rules.namespace(&channel).map(|n| n.options()).unwrap_or_default();
        self.requests.push(OutboundRequest {
            channel,
            options,
            kind: RequestKind::Unsubscribe { client },
            expected_reply: None,
        });
    }
}
