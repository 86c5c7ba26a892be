//! Server API methods that subscribe and unsubscribe users. Each sends its request to the owner of the user's inbox.
use bytes::Bytes;
use serde_json::value::RawValue;

use super::channels::{POSITION, PositionParam};
use super::connections::{CONNECTION_FILTER, parse_selection};
use super::{ApiMethod, run};
use crate::content::{client_payload, from_base64};
use crate::error::ApiError;
use crate::owners::OwnerClient;
use crate::params::Params;
use crate::results::{CHANGE_RESULT, ChangeResult};
use crate::schema::*;
use orbweb_config::ApiRight::Manage;
use orbweb_config::Namespace;
use orbweb_delivery::event::Recover;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::{ConnectionAction, ConnectionSelector, Subscription};
use orbweb_protocol::user::{PositionField, UserChange};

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
        summary: "Unsubscribes the connections of a user from a channel.",
        params: &[USER_OR_ANONYMOUS_PARAM, CHANNEL_PARAM, CONNECTION_FILTER],
        result: CHANGE_RESULT,
        run: run!(owners.unsubscribe),
    },
];
const SUBSCRIPTION: &[FieldSpec] = &[
    optional("recover_since", Object(POSITION), "Current connections recover from this position."),
    optional("info", Json, "The channel info that other clients see."),
    optional("b64info", Base64, "`info` in base64."),
    optional("data", Json, "A payload that the client gets with the subscription."),
    optional("b64data", Base64, "`data` in base64."),
    optional("expire_at", Unsigned, "When the subscription expires, in Unix seconds."),
    optional("override", Object(OVERRIDES), "Overrides of the channel's options."),
];
const OVERRIDES: &[FieldSpec] = &[
    optional("presence", Object(BOOL_VALUE), "Whether others see the client in the channel."),
    optional("join_leave", Object(BOOL_VALUE), "Has the same effect as `presence`."),
    optional(
        "force_push_join_leave",
        Object(BOOL_VALUE),
        "Whether the client gets join and leave events.",
    ),
    optional(
        "force_recovery",
        Object(BOOL_VALUE),
        "Whether the client recovers missed publications.",
    ),
];
const BOOL_VALUE: &[FieldSpec] = &[optional("value", Bool, "On or off.")];

/// The options of a server-side subscription, which apply to individual connections.
#[derive(Clone, PartialEq, Default)]
struct SubscriptionOptions {
    info: Bytes,
    data: Bytes,
    /// When the subscription expires, in Unix seconds.
    expire_at: Option<u64>,
    /// Whether the client is left out of presence, and of join and leave events.
    hidden: bool,
    /// Overrides the channel's option `recovery`.
    recovery: Option<bool>,
    /// Whether the client gets no join and leave events.
    mutes_join_leave: bool,
}

impl SubscriptionOptions {
    fn parse(fields: &mut Params<'_>) -> Result<Self, ApiError> {
        fields.reject_unsupported(&["server_tags_filter"])?;
        let [presence, join_leave, pushes_join_leave, recovery] =
            match fields.optional::<Params<'_>>("override")? {
                Some(mut overrides) => {
                    let mut flag = |name: &str| -> Result<Option<bool>, ApiError> {
                        let flag: Option<Params<'_>> = overrides.optional(name)?;
                        let value = flag.map(|mut it| it.optional::<bool>("value")).transpose()?;
                        Ok(value.map(Option::unwrap_or_default))
                    };
                    [
                        flag("presence")?,
                        flag("join_leave")?,
                        flag("force_push_join_leave")?,
                        flag("force_recovery")?,
                    ]
                }
                None => [None; 4],
            };
        Ok(Self {
            info: payload(fields, "info", "b64info")?,
            data: payload(fields, "data", "b64data")?,
            expire_at: fields.optional("expire_at")?,
            hidden: presence == Some(false) || join_leave == Some(false),
            recovery,
            mutes_join_leave: pushes_join_leave == Some(false),
        })
    }
}

/// The connections and the channel that a call applies to.
struct Target {
    user: String,
    channel: String,
    /// The default selects all current and future connections.
    selection: ConnectionSelector,
}

impl Target {
    fn parse(mut fields: Params<'_>) -> Result<Self, ApiError> {
        // These fields would select other connections than `user`, `client` and `session` do.
        fields.reject_unsupported(&["label_filter", "all_users"])?;
        Ok(Self {
            selection: parse_selection(&mut fields)?,
            user: fields.required("user")?,
            channel: fields.required("channel")?,
        })
    }
}

/// Parses a payload for clients, given as JSON or as base64. It is empty if both fields are absent.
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
        let (channel, namespace) = self.channel(&channel)?;
        if channel.inbox_user().is_some() {
            let text =
                "`channel` is an inbox: its user is always subscribed, and nobody else can be";
            return Err(ApiError::BadRequest(text.to_owned()));
        }
        let recover = match &since {
            Some(since) => self.recovery_start(&channel, since).await?,
            None => Recover::No,
        };
        // Anonymous clients have no record in which a subscription could outlive its connection, and subscriptions in a
        // record never expire.
        let current_only = !self.stores_subscriptions
            || selection != ConnectionSelector::default()
            || user.is_empty()
            || options.expire_at.is_some();
        if current_only || recover != Recover::No || options != SubscriptionOptions::default() {
            let SubscriptionOptions { info, data, expire_at, hidden, recovery, mutes_join_leave } =
                options;
            let subscription = Subscription {
                channel: channel.clone(),
                recover,
                info,
                data,
                expires: expire_at,
                hidden,
                recovery,
                mutes_join_leave,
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
        let result = self.store_subscription(&user, &channel, namespace).await?;
        self.wait_until_applied(&user, channel).await?;
        Ok(result)
    }

    async fn unsubscribe(&self, fields: Params<'_>) -> Result<ChangeResult, ApiError> {
        let Target { user, channel, selection } = Target::parse(fields)?;
        // The namespace isn't checked, so that a user can leave a channel whose namespace was removed from the
        // configuration.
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
        // This also removes subscriptions that were made by clients or by their tokens.
        let unsubscribe = ConnectionAction::Unsubscribe(channel.clone());
        self.control_connections(&user, selection.clone(), unsubscribe).await?;
        self.unsubscribe_pusher_clients(&user, selection, &channel).await?;
        Ok(result)
    }

    /// Returns where the connections start to recover on a new subscription. They know no epochs yet, so only a
    /// position in the current epoch is usable.
    async fn recovery_start(
        &self,
        channel: &Channel,
        since: &PositionParam,
    ) -> Result<Recover, ApiError> {
        let options = self.channels.of(channel).map(Namespace::options).unwrap_or_default();
        if !options.is_stream() {
            return Ok(Recover::No);
        }
        let current_epoch = self.latest_position(channel, options).await?.epoch.to_string();
        let is_current_epoch = since.epoch.is_empty() || since.epoch == current_epoch;
        Ok(if is_current_epoch { Recover::Offset(since.offset) } else { Recover::Unknown })
    }

    /// Stores a user's subscription and where it begins, so that a device that is reconnecting recovers from there.
    async fn store_subscription(
        &self,
        user: &str,
        channel: &Channel,
        namespace: &Namespace,
    ) -> Result<ChangeResult, ApiError> {
        let (subscribe, options) = (UserChange::Subscribe(channel.clone()), namespace.options());
        if !namespace.recovery || !options.is_stream() {
            return self.change_user(user, subscribe).await;
        }

        let (inbox, inbox_options) = self.inbox(user)?;
        let position = self.latest_position(channel, options).await?;
        let start = PositionField::start_of(channel).set(position, options.history_ttl_ms);
        self.apply_change(inbox.clone(), inbox_options, start.clone()).await?;
        let result = self.change_user(user, subscribe).await?;

        // If a partition began between the two writes, the owner that has the subscription lacks the start.
        self.apply_change(inbox, inbox_options, start).await?;
        Ok(result)
    }
}
