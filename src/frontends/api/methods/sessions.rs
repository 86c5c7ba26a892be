//! Server API methods for a user's session: the state that outlives connections. Each sends its requests to the owner
//! of the user's inbox.
use std::collections::BTreeSet;

use serde::Serialize;

use super::tokens::UNREACHED_FIELD;
use super::{ApiMethod, run};
use crate::Api;
use crate::concurrency::run_buffered;
use crate::content::client_payload;
use crate::error::ApiError;
use crate::owners::{OwnerClient, unexpected_reply};
use crate::params::{Params, missing_field};
use crate::pusher_clients::{Closed, UNIDENTIFIED_FIELD};
use crate::results::{AttributesResult, CHANGE_RESULT, ChangeResult};
use crate::schema::*;
use orbweb_config::ApiRight::{Manage, Read};
use orbweb_delivery::event::RequestKind;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::{DisconnectCode, ErrorCode};
use orbweb_protocol::peer::{
    Attribute, ConnectionAction, ConnectionSelector, OperationBody, Query, Response,
};
use orbweb_protocol::user::{TokenRevocation, UserChange};

pub(super) const METHODS: &[ApiMethod] = &[
    ApiMethod {
        name: "session_get",
        right: Read,
        summary: "Reads the attributes of a user.",
        params: &[USER_PARAM, &[optional("key", Text, "Only the attribute with this name.")]],
        result: &[required("attributes", Map(&Json), "The attributes, by name.")],
        run: run!(owners.session_get),
    },
    ApiMethod {
        name: "session_set",
        right: Manage,
        summary: "Sets an attribute of a user.",
        params: &[USER_PARAM, ATTRIBUTE, &[required("value", Json, "The value of the attribute.")]],
        result: CHANGE_RESULT,
        run: run!(owners.session_set),
    },
    ApiMethod {
        name: "session_delete",
        right: Manage,
        summary: "Removes an attribute of a user.",
        params: &[USER_PARAM, ATTRIBUTE],
        result: CHANGE_RESULT,
        run: run!(owners.session_delete),
    },
    ApiMethod {
        name: "session_subscriptions",
        right: Read,
        summary: "Lists the stored subscriptions of a user, who needn't be connected.",
        params: &[USER_PARAM],
        result: &[required("channels", List(&Text, UNBOUNDED), "The channel names, in order.")],
        run: run!(owners.session_subscriptions),
    },
    ApiMethod {
        name: "session_inbox",
        right: Read,
        summary: "Counts the messages that wait in the inbox of a user.",
        params: &[USER_PARAM],
        result: &[required("undelivered", Unsigned, "The messages that no device has received.")],
        run: run!(session_inbox),
    },
    ApiMethod {
        name: "session_end",
        right: Manage,
        summary: "Closes a user's connections, and deletes the attributes, stored subscriptions and inbox.",
        params: &[
            USER_PARAM,
            &[optional("invalidate_tokens", Bool, "Whether to revoke the user's tokens, too.")],
        ],
        result: &[
            required("connections", Unsigned, "The number of closed connections."),
            UNIDENTIFIED_FIELD,
            UNREACHED_FIELD,
            required("attributes", Unsigned, "The number of deleted attributes."),
            required("subscriptions", Unsigned, "The number of deleted subscriptions."),
        ],
        run: run!(session_end),
    },
];

const ATTRIBUTE: &[FieldSpec] = &[required("key", Text, "The name of the attribute.")];

/// Result of `session_subscriptions`.
#[derive(Serialize)]
pub(super) struct SubscriptionsResult {
    channels: Vec<Channel>,
}

/// Result of `session_inbox`.
#[derive(Serialize)]
pub(super) struct InboxResult {
    undelivered: u64,
}

/// Result of `session_end`.
#[derive(Serialize)]
pub(super) struct EndResult {
    #[serde(flatten)]
    closed: Closed,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    unreached: BTreeSet<String>,
    attributes: usize,
    subscriptions: usize,
}

impl Api {
    async fn session_inbox(&self, mut fields: Params<'_>) -> Result<InboxResult, ApiError> {
        let user: String = fields.required("user")?;
        fields.reject_unknown()?;
        Ok(InboxResult { undelivered: self.undelivered_count(&user).await? })
    }

    /// How many messages in a user's inbox no device has received.
    pub(super) async fn undelivered_count(&self, user: &str) -> Result<u64, ApiError> {
        if !self.offline_messages {
            let reason = "clients confirm no messages: `session.offline_messages` is off";
            return Err(ApiError::NotAvailable(reason.to_owned()));
        }

        let (inbox, options) = self.owners.inbox(user)?;
        let response = self.owners.read(inbox, options.options(), Query::Undelivered).await?;
        match &*response {
            Response::Undelivered(count) => Ok(*count),
            response => Err(unexpected_reply(response)),
        }
    }

    /// Closes the connections first, so that they store nothing more. A call that fails can be repeated.
    async fn session_end(&self, mut fields: Params<'_>) -> Result<EndResult, ApiError> {
        let user: String = fields.required("user")?;
        let invalidates_tokens = fields.optional("invalidate_tokens")?.unwrap_or_default();
        fields.reject_unknown()?;
        let (owners, (inbox, namespace)) = (&self.owners, self.owners.inbox(&user)?);

        let code = DisconnectCode::ForceDisconnect;
        let close = ConnectionAction::Close {
            code: code.code(),
            reason: code.close_reason("the session has ended").into(),
        };
        let closed = owners.close_connections(&user, ConnectionSelector::default(), close).await?;
        let mut unreached = BTreeSet::new();
        if invalidates_tokens {
            let all_tokens = TokenRevocation::IssuedBefore(self.unix_seconds() + 1);
            unreached = self.revoke(&user, all_tokens, None).await?.unreached;
        }
        let (attributes, channels) =
            tokio::try_join!(owners.attributes(&user, None), owners.subscriptions(&user))?;
        let result = EndResult {
            closed,
            unreached,
            attributes: attributes.len(),
            subscriptions: channels.len(),
        };
        let deletions = attributes.into_iter().map(|it| UserChange::Delete { key: it.key });
        let changes: Vec<_> =
            deletions.chain(channels.into_iter().map(UserChange::Unsubscribe)).collect();
        for changed in
            run_buffered(changes.into_iter().map(|change| owners.change_user(&user, change))).await
        {
            changed?;
        }
        if namespace.options().is_stream() {
            let remove = RequestKind::Operation(OperationBody::RemoveHistory);
            owners.requester.request(inbox, namespace.options(), remove).await?;
        }
        Ok(result)
    }
}

impl OwnerClient {
    async fn session_set(&self, mut fields: Params<'_>) -> Result<ChangeResult, ApiError> {
        let (user, key): (String, String) = (fields.required("user")?, fields.required("key")?);
        let value = fields.payload("value").ok_or_else(|| missing_field("value"))?;
        fields.reject_unknown()?;
        let value = client_payload("value", value)?;
        self.change_user(&user, UserChange::Set { key: key.into(), value }).await
    }

    async fn session_delete(&self, mut fields: Params<'_>) -> Result<ChangeResult, ApiError> {
        let (user, key): (String, String) = (fields.required("user")?, fields.required("key")?);
        fields.reject_unknown()?;
        self.change_user(&user, UserChange::Delete { key: key.into() }).await
    }

    async fn session_get(&self, mut fields: Params<'_>) -> Result<AttributesResult, ApiError> {
        let user: String = fields.required("user")?;
        let key: Option<String> = fields.optional("key")?;
        fields.reject_unknown()?;
        Ok(self.attributes(&user, key).await?.as_slice().into())
    }

    async fn session_subscriptions(
        &self,
        mut fields: Params<'_>,
    ) -> Result<SubscriptionsResult, ApiError> {
        let user: String = fields.required("user")?;
        fields.reject_unknown()?;
        Ok(SubscriptionsResult { channels: self.subscriptions(&user).await? })
    }

    async fn attributes(
        &self,
        user: &str,
        key: Option<String>,
    ) -> Result<Vec<Attribute>, ApiError> {
        let (inbox, options) = self.inbox(user)?;
        let query = Query::Attributes(key.map(Into::into));
        match &*self.read(inbox, options.options(), query).await? {
            Response::Attributes(attributes) => Ok(attributes.clone()),
            response => Err(unexpected_reply(response)),
        }
    }

    async fn subscriptions(&self, user: &str) -> Result<Vec<Channel>, ApiError> {
        let (inbox, options) = self.inbox(user)?;
        match &*self.read(inbox, options.options(), Query::User).await? {
            Response::User(state) => {
                state.channels().map(<[_]>::to_vec).ok_or(ApiError::Refused(ErrorCode::Internal))
            }
            response => Err(unexpected_reply(response)),
        }
    }
}
