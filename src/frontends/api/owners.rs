//! Sends the server API's requests to the owners of channels and users, together with the channel options from the
//! configuration.
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;

use super::Requester;
use super::error::ApiError;
use super::results::ChangeResult;
use orbweb_config::{Channels, Config, Namespace, PusherApps};
use orbweb_delivery::event::{HistoryQuery, Reply, RequestKind};
use orbweb_delivery::shared::Shared;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{Incarnation, Position};
use orbweb_protocol::peer::{
    ConnectionAction, ConnectionSelector, ControlCommand, ControlResult, OperationBody, Query,
    Response,
};
use orbweb_protocol::time::WallClock;
use orbweb_protocol::user::UserChange;

/// The client for requests to slot owners. The modules of the API methods add their own requests to it.
pub(super) struct OwnerClient {
    pub(super) channels: Channels,
    pub(super) pusher_apps: PusherApps,
    /// Whether `subscribe` also applies to a user's later connections.
    pub(super) stores_subscriptions: bool,
    pub(super) requester: Arc<Requester>,
    pub(super) wall_clock: WallClock,
}

pub(super) fn parse_channel(name: &str) -> Result<Channel, ApiError> {
    Channel::parse(name).map_err(|error| ApiError::BadRequest(error.to_string()))
}

impl OwnerClient {
    pub(super) fn new(config: &Config, requester: Arc<Requester>, wall_clock: WallClock) -> Self {
        Self {
            channels: config.channels.clone(),
            pusher_apps: config.pusher.apps.clone(),
            stores_subscriptions: config.api.store_subscriptions,
            requester,
            wall_clock,
        }
    }

    pub(super) fn channel(&self, name: &str) -> Result<(Channel, &Namespace), ApiError> {
        let channel = parse_channel(name)?;
        let options = self.namespace(&channel)?;
        Ok((channel, options))
    }

    pub(super) fn namespace(&self, channel: &Channel) -> Result<&Namespace, ApiError> {
        self.channels.of(channel).ok_or_else(|| ApiError::UnknownChannel(channel.to_string()))
    }

    pub(super) fn channel_with_history(
        &self,
        name: &str,
    ) -> Result<(Channel, &Namespace), ApiError> {
        let (channel, options) = self.channel(name)?;
        let has_history = options.options().is_stream();
        if has_history { Ok((channel, options)) } else { Err(feature_disabled(name, "history")) }
    }

    pub(super) fn inbox(&self, user: &str) -> Result<(Channel, &Namespace), ApiError> {
        let inbox = Channel::inbox(user).ok().filter(|inbox| inbox.inbox_user().is_some());
        let inbox = inbox
            .ok_or_else(|| ApiError::BadRequest("`user` must be 1 to 254 bytes".to_owned()))?;
        let options = self.namespace(&inbox)?;
        Ok((inbox, options))
    }

    /// Sends a query to the owner of a channel.
    pub(super) async fn read(
        &self,
        channel: Channel,
        options: ChannelOptions,
        query: Query,
    ) -> Result<Shared<Response>, ApiError> {
        match self.requester.request(channel, options, RequestKind::Read(query)).await? {
            Reply::Read(response) => Ok(response),
            reply => Err(unexpected_reply(&reply)),
        }
    }

    pub(super) async fn change_user(
        &self,
        user: &str,
        change: UserChange,
    ) -> Result<ChangeResult, ApiError> {
        let (inbox, options) = self.inbox(user)?;
        change.check().map_err(|limit| ApiError::LimitExceeded(limit.to_string()))?;
        self.apply_change(inbox, options, change).await
    }

    /// Changes a field of a user's record, which may be a reserved one.
    pub(super) async fn apply_change(
        &self,
        inbox: Channel,
        options: &Namespace,
        change: UserChange,
    ) -> Result<ChangeResult, ApiError> {
        let kind = RequestKind::Operation(OperationBody::User(change.clone()));
        match self.requester.request(inbox, options.options(), kind).await {
            Ok(Reply::Changed { copies }) => Ok(ChangeResult { copies: Some(copies) }),
            Ok(reply) => Err(unexpected_reply(&reply)),
            Err(ApiError::Refused(ErrorCode::LimitExceeded)) => {
                Err(ApiError::LimitExceeded(change.describe_limit()))
            }
            Err(error) => Err(error),
        }
    }

    /// Reads the last position of a channel's stream.
    pub(super) async fn latest_position(
        &self,
        channel: &Channel,
        options: ChannelOptions,
    ) -> Result<Position, ApiError> {
        let position_only = HistoryQuery { limit: 0, since: None, reverse: false, bytes: u32::MAX };
        match &*self.read(channel.clone(), options, Query::History(position_only)).await? {
            Response::History { position, .. } => Ok(*position),
            response => Err(unexpected_reply(response)),
        }
    }

    /// Waits until the user's connections have applied a change of the user's subscription to a channel.
    pub(super) async fn wait_until_applied(
        &self,
        user: &str,
        channel: Channel,
    ) -> Result<(), ApiError> {
        let (inbox, options) = self.inbox(user)?;
        match self
            .requester
            .request(inbox, options.options(), RequestKind::AwaitApplied(channel))
            .await?
        {
            Reply::Applied => Ok(()),
            reply => Err(unexpected_reply(&reply)),
        }
    }

    /// Runs a control command on a user's connections, or on anonymous clients if the id is empty. Returns the response
    /// of each connection.
    pub(super) async fn control_connections(
        &self,
        user: &str,
        selection: ConnectionSelector,
        action: ConnectionAction,
    ) -> Result<Vec<Bytes>, ApiError> {
        let (user, options) = match user {
            "" => (Channel::anonymous(), ChannelOptions::default()),
            user => self.inbox(user).map(|(inbox, options)| (inbox, options.options()))?,
        };
        let command =
            ControlCommand::Connections { user: user.clone(), selector: selection, action };
        let reply =
            self.requester.request(user, options, RequestKind::Control(command.into())).await;
        let Reply::Control { results, .. } = reply? else {
            return Err(ApiError::Refused(ErrorCode::Internal));
        };
        let connections = results.into_iter().filter_map(|(_, results)| match results {
            ControlResult::Connections(connections) => Some(connections),
            _ => None,
        });
        Ok(connections.flatten().collect())
    }

    /// Runs a control command on all nodes. Returns each node's result, and the names of the nodes that didn't respond.
    pub(super) async fn control_all_nodes(
        &self,
        command: ControlCommand,
    ) -> Result<(Vec<(Incarnation, ControlResult)>, Vec<String>), ApiError> {
        // The channel name is irrelevant, because the request doesn't go to an owner.
        let placeholder =
            Channel::parse("nodes").map_err(|_| ApiError::Refused(ErrorCode::Internal))?;
        match self
            .requester
            .request(placeholder, Default::default(), RequestKind::Control(Arc::new(command)))
            .await?
        {
            Reply::Control { results, unresponsive } => Ok((results, unresponsive)),
            reply => Err(unexpected_reply(&reply)),
        }
    }
}

pub(super) fn feature_disabled(channel: &str, feature: &str) -> ApiError {
    ApiError::NotAvailable(format!("`{channel}` has no {feature} enabled in its configuration"))
}

/// The error for a reply or response that doesn't match its request. This is a server bug.
pub(super) fn unexpected_reply(reply: &impl Debug) -> ApiError {
    tracing::error!(?reply, "api.reply.mismatched");
    ApiError::Refused(ErrorCode::Internal)
}
