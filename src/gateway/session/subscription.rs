//! One subscription of a connection, as the session keeps it.
use bytes::Bytes;

use super::{DeliveryOptions, Effects};
use crate::config::channels::Namespace;
use crate::delivery::event::Recover;
use crate::gateway::token::Grant;
use crate::protocol::message::ClientInfo;
use crate::protocol::user::UserState;

/// How a subscription learns of a new epoch. The hub keeps this beside the subscriber.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::gateway) enum SubscriptionKind {
    /// The client can't continue from a position, so it needs no epochs.
    Plain,
    /// The client's SDK takes a new epoch from a publication.
    EpochAware,
    /// The client must subscribe again to learn a new epoch.
    Resubscribing,
    /// The subscription is the server's. A `subscribe` push tells the client a new epoch, and the client
    /// never has to subscribe again.
    ServerSide,
}

/// See the module.
#[derive(Debug)]
pub(super) struct ClientSubscription {
    pub(super) state: SubscriptionState,
    pub(super) kind: SubscriptionKind,
    /// All that a token or a backend gives the client there; `None` = nothing more than the subscription.
    pub(super) grant: Option<Box<Grant>>,
}

/// The publications that a subscription is to bring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SubscribeParams {
    pub(super) from: Recover,
    pub(super) delivery_options: Option<Box<DeliveryOptions>>,
    pub(super) last_publication: LastPublication,
}

/// Whether a new listener wants the last publication before it came.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum LastPublication {
    #[default]
    No,
    /// It does. First the session must learn where the channel is.
    Wanted,
    /// The session continues from the place before.
    Requested,
}

/// How far a subscription has come. Positions are boxed, because an active subscription has none, and most
/// are active.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SubscriptionState {
    /// The session has asked the cores. Replies to earlier attempts don't count.
    Pending { attempt: u64, params: Box<SubscribeParams> },
    /// The client unsubscribed before the cores answered. Their answer ends the subscription, unless the
    /// client subscribes again first, as pages do that are built twice.
    Cancelled { attempt: u64, params: Box<SubscribeParams> },
    /// A server-side subscription wasn't ready. The session will ask for it again.
    NotReady { params: Box<SubscribeParams> },
    /// Deliveries go to the client.
    Active,
    /// The client must subscribe again. An unsubscribe push will tell it.
    Invalidated,
    /// The client knows that it must subscribe again, and its SDK will. Until then it may do what a
    /// subscriber may, because the application hasn't ended its subscription.
    AwaitingResubscribe,
}

impl SubscriptionState {
    /// Whether the owner counts it as subscribed.
    pub(super) fn is_attached(&self) -> bool {
        !matches!(self, Self::Invalidated | Self::AwaitingResubscribe)
    }
}

impl ClientSubscription {
    /// The client as others see it in the channel.
    pub(super) fn info(&self, client: &ClientInfo) -> ClientInfo {
        let grant = self.grant.as_ref();
        let user =
            grant.and_then(|grant| grant.user.clone()).unwrap_or_else(|| client.user.clone());
        let chan_info = grant.map_or_else(Bytes::new, |grant| grant.info.clone());
        ClientInfo { user, chan_info, ..client.clone() }
    }

    /// The same for the owner, which shows it to others; `None` if they aren't to see the client.
    pub(super) fn presence_info(
        &self,
        client: &ClientInfo,
        namespace: &Namespace,
    ) -> Option<ClientInfo> {
        let hidden = self.grant.as_ref().is_some_and(|grant| grant.hidden);
        let is_visible = (namespace.presence || namespace.join_leave) && !hidden;
        is_visible.then(|| self.info(client))
    }

    /// The JSON that comes with the answer to the subscription: a user's status, or what the grant has for it.
    pub(super) fn data(&self, user: &UserState) -> Bytes {
        match (user, &self.grant) {
            (UserState::Status(status), _) => status.to_json().into(),
            (_, Some(grant)) => grant.data.clone(),
            (_, None) => Bytes::new(),
        }
    }

    /// Gives the client something else in the channel than before.
    pub(super) fn set_grant(&mut self, grant: Option<Box<Grant>>, effects: &mut Effects) {
        effects.expiry_changed |= has_expiry(grant.as_deref());
        self.grant = grant;
    }
}

/// Whether a subscription with this grant has an end.
pub(super) fn has_expiry(grant: Option<&Grant>) -> bool {
    grant.is_some_and(|grant| grant.lifetime.expires_at.is_some())
}

/// Whether a client with this grant can continue from a position.
pub(super) fn can_recover(grant: Option<&Grant>, namespace: &Namespace) -> bool {
    let granted = grant.and_then(|grant| grant.recovery);
    granted.unwrap_or(namespace.recovery) && namespace.options().is_stream()
}
