//! The methods of the server API that subscribe users and end their subscriptions. Each asks the owner of the user's
//! inbox.
use bytes::Bytes;
use serde_json::value::RawValue;

use super::channels::{POSITION, PositionParam, unexpected_reply};
use super::connections::{CONNECTION_FILTER, parse_selection};
use super::content::{client_payload, from_base64};
use super::error::ApiError;
use super::methods::*;
use super::owners::OwnerClient;
use super::params::Params;
use super::results::{CHANGE_RESULT, ChangeResult};
use crate::config::Namespace;
use crate::delivery::event::{HistoryQuery, Recover};
use crate::protocol::channel::Channel;
use crate::protocol::peer::{ConnectionAction, ConnectionSelector, Query, Response, Subscription};
use crate::protocol::user::UserChange;

pub(super) const METHODS: &[ApiMethod] = &[
    ApiMethod {
        name: "subscribe",
        right: Manage,
        summary: "Subscribes the connections of a user to a channel.",
        params: &[USER_OR_ANONYMOUS_PARAM, CHANNEL_PARAM, CONNECTION_FILTER, SUBSCRIPTION],
        result: CHANGE_RESULT,
        run: run!(owners.subscribe),
    },
    ApiMethod {
        name: "unsubscribe",
        right: Manage,
        summary: "Ends the subscriptions of a user's connections to a channel.",
        params: &[USER_OR_ANONYMOUS_PARAM, CHANNEL_PARAM, CONNECTION_FILTER],
        result: CHANGE_RESULT,
        run: run!(owners.unsubscribe),
    },
];
const SUBSCRIPTION: &[FieldSpec] = &[
    optional("recover_since", Object(POSITION), "Present connections get what came after this."),
    optional("info", Json, "What others see of the client in the channel."),
    optional("b64info", Base64, "The same in base64."),
    optional("data", Json, "What the client gets with the subscription."),
    optional("b64data", Base64, "The same in base64."),
    optional("expire_at", Unsigned, "When the subscription ends, in seconds of the Unix epoch."),
    optional("override", Object(OVERRIDES), "Options that differ from those of the channel."),
];
const OVERRIDES: &[FieldSpec] = &[
    optional("presence", Object(BOOL_VALUE), "Whether others see the client in the channel."),
    optional("join_leave", Object(BOOL_VALUE), "The same."),
    optional("force_recovery", Object(BOOL_VALUE), "Whether the client gets what it missed."),
];
const BOOL_VALUE: &[FieldSpec] = &[optional("value", Bool, "On or off.")];

/// Options that the server API gives single connections in a channel.
#[derive(Clone, PartialEq, Default)]
struct SubscriptionOptions {
    info: Bytes,
    data: Bytes,
    /// When the subscription ends, in seconds of the Unix epoch.
    expire_at: Option<u64>,
    hidden: bool,
    recovery: Option<bool>,
}

impl SubscriptionOptions {
    fn parse(fields: &mut Params<'_>) -> Result<Self, ApiError> {
        let (presence, join_leave, recovery) = match fields.optional::<Params<'_>>("override")? {
            Some(mut overrides) => {
                let mut flag = |name: &str| -> Result<Option<bool>, ApiError> {
                    let flag: Option<Params<'_>> = overrides.optional(name)?;
                    let value = flag.map(|mut it| it.optional::<bool>("value")).transpose()?;
                    Ok(value.map(Option::unwrap_or_default))
                };
                (flag("presence")?, flag("join_leave")?, flag("force_recovery")?)
            }
            None => (None, None, None),
        };
        Ok(Self {
            info: payload(fields, "info", "b64info")?,
            data: payload(fields, "data", "b64data")?,
            expire_at: fields.optional("expire_at")?,
            hidden: presence == Some(false) || join_leave == Some(false),
            recovery,
        })
    }
}

/// The connections and the channel that a call concerns.
struct Target {
    user: String,
    channel: String,
    /// With the default, all connections of now and all to come.
    selection: ConnectionSelector,
}

impl Target {
    fn parse(mut fields: Params<'_>) -> Result<Self, ApiError> {
        // Each of these fields selects other connections than `user`, `client` and `session` do.
        fields.reject_unsupported(&["label_filter", "all_users"])?;
        Ok(Self {
            selection: parse_selection(&mut fields)?,
            user: fields.required("user")?,
            channel: fields.required("channel")?,
        })
    }
}

/// A payload for clients: JSON, or any bytes in base64; empty if neither field is there.
fn payload(fields: &mut Params<'_>, name: &str, base64_name: &str) -> Result<Bytes, ApiError> {
    let raw: Option<&RawValue> = fields.optional(name)?;
    let encoded = fields.optional::<String>(base64_name)?;
    match encoded.filter(|text| !text.is_empty()) {
        Some(text) => from_base64(base64_name, &text, usize::MAX),
        None => raw.map_or(Ok(Bytes::new()), |json| client_payload(name, json)),
    }
}

impl OwnerClient {
    async fn subscribe(&self, mut fields: Params<'_>) -> Result<ChangeResult, ApiError> {
        let options = SubscriptionOptions::parse(&mut fields)?;
        let since = fields.optional("recover_since")?.map(PositionParam::parse).transpose()?;
        let Target { user, channel, selection } = Target::parse(fields)?;
        let (channel, _) = self.channel(&channel)?;
        if channel.inbox_user().is_some() {
            let text = "`channel` is an inbox: its user is subscribed to it anyway, nobody else is";
            return Err(ApiError::BadRequest(text.to_owned()));
        }
        let recover = match &since {
            Some(since) => self.recovery_start(&channel, since).await?,
            None => Recover::No,
        };
        // Anonymous clients have no record in which their subscriptions could outlive connections, and what a record
        // names has no end.
        let current_only = selection != ConnectionSelector::default()
            || user.is_empty()
            || options.expire_at.is_some();
        if current_only || recover != Recover::No || options != SubscriptionOptions::default() {
            let SubscriptionOptions { info, data, expire_at, hidden, recovery } = options;
            let subscription = Subscription {
                channel: channel.clone(),
                recover,
                info,
                data,
                expires: expire_at,
                hidden,
                recovery,
            };
            self.control_connections(
                &user,
                selection,
                ConnectionAction::Subscribe(subscription.into()),
            )
            .await?;
        }
        if current_only {
            return Ok(ChangeResult { copies: None });
        }
        let result = self.change_user(&user, UserChange::Subscribe(channel.clone())).await?;
        self.wait_until_applied(&user, channel).await?;
        Ok(result)
    }

    async fn unsubscribe(&self, fields: Params<'_>) -> Result<ChangeResult, ApiError> {
        let Target { user, channel, selection } = Target::parse(fields)?;
        // The namespace isn't checked: a user can still leave a channel whose namespace is no
        // longer configured.
        let channel = Channel::parse(&channel);
        let channel = channel.map_err(|error| ApiError::BadRequest(error.to_string()))?;
        if channel.inbox_user().is_some() {
            let text = "`channel` is an inbox: its user is always subscribed to it";
            return Err(ApiError::BadRequest(text.to_owned()));
        }
        let mut result = ChangeResult { copies: None };
        if selection == ConnectionSelector::default() && !user.is_empty() {
            let change = UserChange::Unsubscribe(channel.clone());
            result = self.change_user(&user, change).await?;
            self.wait_until_applied(&user, channel.clone()).await?;
        }
        // This also ends subscriptions that clients or their tokens began.
        self.control_connections(&user, selection, ConnectionAction::Unsubscribe(channel)).await?;
        Ok(result)
    }

    /// Where connections continue that get a new subscription. They know no epochs yet, so only a position of
    /// the present one counts.
    async fn recovery_start(
        &self,
        channel: &Channel,
        since: &PositionParam,
    ) -> Result<Recover, ApiError> {
        let options = self.channels.of(channel).map(Namespace::options).unwrap_or_default();
        if !options.is_stream() {
            return Ok(Recover::No);
        }
        let position_only = HistoryQuery { limit: 0, since: None, reverse: false, bytes: u32::MAX };
        match &*self.read(channel.clone(), options, Query::History(position_only)).await? {
            Response::History { position, .. } => {
                let current_epoch = position.epoch.to_string();
                let is_current_epoch = since.epoch.is_empty() || since.epoch == current_epoch;
                Ok(if is_current_epoch { Recover::Offset(since.offset) } else { Recover::Unknown })
            }
            response => Err(unexpected_reply(response)),
        }
    }
}
