//! Takes Pusher clients out of channels. Most of them never sign in, so no owner knows their nodes: the commands go to
//! all nodes, and select the connections by an [`Alias`].
use std::collections::BTreeSet;
use std::num::NonZero;

use bytes::Bytes;
use serde::Serialize;

use super::Api;
use super::error::ApiError;
use super::owners::OwnerClient;
use super::requester::with_deadline;
use super::schema::*;
use orbweb_config::{PusherApp, is_signed_channel};
use orbweb_delivery::event::RequestKind;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::{ConnectionAction, ConnectionSelector, OperationBody};
use orbweb_protocol::removal::{Alias, LOG_OPTIONS, Removal};

/// The result of a call that closes a user's connections.
#[derive(Serialize)]
pub(super) struct Closed {
    connections: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    unidentified: Option<NonZero<usize>>,
}

pub(super) const UNIDENTIFIED_FIELD: FieldSpec = optional(
    "unidentified",
    Unsigned,
    "The number of Pusher clients in private channels that stay connected, because their user is unknown.",
);

impl Api {
    /// Identifies the Pusher clients that have a signed channel with this prefix, but whose user is unknown.
    pub async fn unidentified_clients(&self, prefix: &str) -> Result<BTreeSet<Bytes>, ApiError> {
        let (alias, all) = (Alias::unidentified(prefix), ConnectionSelector::default());
        let listed = self.owners.control_alias(alias, all, ConnectionAction::Count);
        let clients = with_deadline(listed).await?;
        Ok(clients.into_iter().collect())
    }
}

impl OwnerClient {
    /// Closes the selected connections of a user, including the members of presence channels that haven't signed in.
    pub(super) async fn close_connections(
        &self,
        user: &str,
        selection: ConnectionSelector,
        close: ConnectionAction,
    ) -> Result<Closed, ApiError> {
        let time_ms = self.unix_ms();
        let closed = self.control_connections(user, selection.clone(), close.clone()).await?.len();
        let Some(app) = self.pusher_app_of(user, &selection) else {
            return Ok(Closed { connections: closed, unidentified: None });
        };

        // The count comes first: a page that signs in meanwhile is either counted or closed.
        let alias = Alias::unidentified(&app.channel_prefix());
        let unidentified =
            self.control_alias(alias, selection.clone(), ConnectionAction::Count).await;

        let subject = Alias::user(user);
        let is_for_all = selection == ConnectionSelector::default();
        let members = self.control_alias(subject, selection, close).await?.len();
        if is_for_all {
            // No count includes an unidentified page that is offline, and it may be the user's.
            for subject in [subject, alias] {
                self.record_removal(app, Removal { subject, channel: None, time_ms }).await?;
            }
        }
        Ok(Closed {
            connections: closed + members,
            unidentified: NonZero::new(unidentified?.len()),
        })
    }

    /// Unsubscribes the selected Pusher clients of a user that haven't signed in.
    pub(super) async fn unsubscribe_pusher_clients(
        &self,
        user: &str,
        selection: ConnectionSelector,
        channel: &Channel,
    ) -> Result<(), ApiError> {
        let Some(app) = self.pusher_app_of(user, &selection) else { return Ok(()) };
        let prefix = app.channel_prefix();
        let Some(name) = channel.as_str().strip_prefix(&prefix) else { return Ok(()) };

        let time_ms = self.unix_ms();
        let unsubscribe = ConnectionAction::Unsubscribe(channel.clone());
        self.control_alias(Alias::user(user), selection.clone(), unsubscribe.clone()).await?;
        if !is_signed_channel(name) {
            return Ok(());
        }

        // Any of these may be the user's. They reconnect, and the application decides again.
        let is_for_all = selection == ConnectionSelector::default();
        self.control_alias(Alias::unidentified(&prefix), selection, unsubscribe).await?;
        if is_for_all {
            for subject in [Alias::user(user), Alias::unidentified_in(channel)] {
                let removal = Removal { subject, channel: Some(channel.clone()), time_ms };
                self.record_removal(app, removal).await?;
            }
        }
        Ok(())
    }

    /// The app to which a user belongs, unless the selection rules out Pusher clients: they learn no session id.
    fn pusher_app_of(&self, user: &str, selection: &ConnectionSelector) -> Option<&PusherApp> {
        if user.is_empty() || selection.session.is_some() {
            return None;
        }
        self.pusher_apps.0.iter().find(|app| user.starts_with(&app.user_prefix))
    }

    async fn control_alias(
        &self,
        Alias(alias): Alias,
        selection: ConnectionSelector,
        action: ConnectionAction,
    ) -> Result<Vec<Bytes>, ApiError> {
        let selection = ConnectionSelector { session: Some(alias), ..selection };
        self.control_connections("", selection, action).await
    }

    /// Stores a removal, if the app's clients can recover events.
    async fn record_removal(&self, app: &PusherApp, removal: Removal) -> Result<(), ApiError> {
        if self.channels.namespaces.get(&app.namespace).is_some_and(|it| it.recovery) {
            let entry = OperationBody::Publish { message: removal.to_message().into(), key: None };
            let log = removal.subject.log();
            self.requester.request(log, LOG_OPTIONS, RequestKind::Operation(entry)).await?;
        }
        Ok(())
    }

    fn unix_ms(&self) -> u64 {
        u64::try_from((self.wall_clock)().as_millis()).unwrap_or(u64::MAX)
    }
}
