//! The session's state for one subscription.
use bytes::Bytes;

use super::{DeliveryOptions, Start};
use crate::token::Grant;
use orbweb_centrifuge::Filter;
use orbweb_config::channels::Namespace;
use orbweb_delivery::event::Recover;
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::user::UserState;

/// How a subscription learns about a new epoch. The hub stores this with the subscriber.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SubscriptionKind {
    /// The client can't recover from a position, so it needs no epochs.
    Plain,
    /// The client's SDK reads the new epoch from a publication.
    EpochAware,
    /// The client must resubscribe to learn the new epoch.
    Resubscribing,
    /// A server-side subscription. A `subscribe` push announces the new epoch, so the client never has to resubscribe.
    ServerSide,
}

/// One subscription of a connection.
#[derive(Debug)]
pub(super) struct ClientSubscription {
    pub(super) state: SubscriptionState,
    pub(super) kind: SubscriptionKind,
    /// The permissions that a token or a backend grants in the channel; `None` = only the subscription.
    pub(super) grant: Option<Box<Grant>>,
    /// Whether the client has received publications of the channel before it had to resubscribe.
    pub(super) has_received: bool,
}

/// Selects the publications that a subscription delivers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SubscribeParams {
    /// The client's own position.
    pub(super) from: Recover,
    pub(super) delivery_options: Option<Box<DeliveryOptions>>,
    pub(super) start: Start,
}

/// The lifecycle state of a subscription. The parameters are boxed, because most subscriptions are active and have
/// none.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SubscriptionState {
    /// The session has sent a request to the state machines. Replies to earlier attempts are ignored.
    Pending { attempt: u64, params: Box<SubscribeParams> },
    /// The client unsubscribed while the request was pending. The reply ends the subscription, unless the client
    /// resubscribes first, as web applications do when they render a component twice.
    Cancelled { attempt: u64, params: Box<SubscribeParams> },
    /// A server-side subscription wasn't ready. The session will retry it.
    NotReady { params: Box<SubscribeParams> },
    /// The client receives deliveries.
    Active,
    /// The client must resubscribe. The unsubscribe push isn't sent yet.
    Invalidated,
    /// The unsubscribe push was sent, and the SDK will resubscribe. Until then the client keeps a subscriber's
    /// permissions, because the application hasn't unsubscribed.
    AwaitingResubscribe,
}

impl SubscriptionState {
    /// Whether the owner counts the client as subscribed.
    pub(super) fn is_known_to_owner(&self) -> bool {
        !matches!(self, Self::Invalidated | Self::AwaitingResubscribe)
    }
}

impl ClientSubscription {
    /// A subscription that the server starts.
    pub(super) fn server_side(state: SubscriptionState, grant: Option<Box<Grant>>) -> Self {
        Self { state, kind: SubscriptionKind::ServerSide, grant, has_received: false }
    }

    /// Whether a client that replaces this subscription, from this position, may have received publications in it.
    pub(super) fn may_have_delivered(&self, from: Recover) -> bool {
        let is_at_start = from.position().is_some_and(|position| position.offset == 0);
        self.has_received || !self.state.is_known_to_owner() && !is_at_start
    }

    /// The client's info in this channel.
    pub(super) fn info(&self, client: &ClientInfo) -> ClientInfo {
        let grant = self.grant.as_ref();
        let user =
            grant.and_then(|grant| grant.user.clone()).unwrap_or_else(|| client.user.clone());
        let chan_info = grant.map_or_else(Bytes::new, |grant| grant.info.clone());
        let conn_info = grant.map(|grant| &grant.conn_info).filter(|info| !info.is_empty());
        let conn_info = conn_info.unwrap_or(&client.conn_info).clone();
        ClientInfo { user, client: client.client, conn_info, chan_info }
    }

    /// The info that the owner uses for presence and for join and leave events; `None` if the client isn't visible.
    pub(super) fn presence_info(
        &self,
        client: &ClientInfo,
        namespace: &Namespace,
    ) -> Option<ClientInfo> {
        let hidden = self.grant.as_ref().is_some_and(|grant| grant.hidden);
        let is_visible = (namespace.presence || namespace.join_leave) && !hidden;
        is_visible.then(|| self.info(client))
    }

    /// The filter that a token or a backend has set.
    pub(super) fn filter(&self) -> Option<&Filter> {
        self.grant.as_ref()?.filter.as_deref()
    }

    /// The JSON data for the subscribe reply: a user's status, or the data of the grant.
    pub(super) fn data(&self, user: &UserState) -> Bytes {
        match (user, &self.grant) {
            (UserState::Status(status), _) => status.to_json().into(),
            (_, Some(grant)) => grant.data.clone(),
            (_, None) => Bytes::new(),
        }
    }
}

/// Whether a subscription with this grant expires.
pub(super) fn has_expiry(grant: Option<&Grant>) -> bool {
    grant.is_some_and(|grant| grant.lifetime.expires_at.is_some())
}

/// Whether a client with this grant can recover from a position.
pub(super) fn can_recover(grant: Option<&Grant>, namespace: &Namespace) -> bool {
    let granted = grant.and_then(|grant| grant.recovery);
    granted.unwrap_or(namespace.recovery) && namespace.options().is_stream()
}
