//! Pusher as a dialect of the gateway: finds the app of a client, and translates the client's messages.
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Query;
use axum::http::Uri;
use serde::Deserialize;

use super::app::{App, Apps, ChannelKind};
use super::encode::{self, UNKNOWN_APP, truncate};
use super::{decode, event_data, resume, webhooks};
use orbweb_centrifuge::Push;
use orbweb_gateway::dialect::{
    ClientAction, CloseReason, Dialect, DialectAcceptor, DialectHandshake, Progress, Rejection,
};
use orbweb_gateway::{Cause, Origins};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::ClientId;
use orbweb_protocol::message::{ClientInfo, Message, Publication};

/// The query parameters that identify a client library. Some libraries send none.
#[derive(Default, Deserialize)]
#[serde(default)]
struct LibraryInfo {
    client: String,
    version: String,
}

impl DialectAcceptor for Apps {
    fn path(&self) -> String {
        format!("{}/app/{{key}}", self.path_prefix)
    }

    fn accept(&self, uri: &Uri) -> DialectHandshake {
        let key = uri.path().rsplit('/').next().unwrap_or_default();
        let app = self.by_key(key);
        let library =
            Query::<LibraryInfo>::try_from_uri(uri).map(|Query(it)| it).unwrap_or_default();
        let rejection = app.is_none().then(|| {
            let reason = format!("App key {} does not exist", truncate(key));
            Rejection { cause: Cause::App, close: CloseReason { code: UNKNOWN_APP, reason } }
        });
        DialectHandshake {
            // All apps encode a close in the same way, so any app can refuse an unknown key.
            dialect: app.unwrap_or(&self.all[0]).clone(),
            app_name: format!("pusher {}", library.client).trim_end().into(),
            app_version: library.version.into(),
            origins: app.map_or(Origins::Any, |app| app.origins.clone()),
            connections_max: app.map_or(0, |app| app.connections_max),
            rejection,
        }
    }

    fn dialect(&self, id: &str) -> Option<Arc<dyn Dialect>> {
        self.by_key(id).map(|app| app.clone() as _)
    }

    fn is_signed(&self, channel: &Channel) -> bool {
        let mut names =
            self.all.iter().filter_map(|app| channel.as_str().strip_prefix(&*app.prefix));
        names.any(|name| ChannelKind::from_name(name).needs_auth)
    }
}

impl Dialect for App {
    fn name(&self) -> &'static str {
        "pusher"
    }

    fn id(&self) -> &str {
        &self.key
    }

    fn prefixes(&self) -> (&str, &str) {
        (&self.prefix, &self.user_prefix)
    }

    fn encode_connected(&self, client: ClientId, ping_interval: Duration) -> Vec<u8> {
        encode::connection_established(self, client, ping_interval)
    }

    fn decode(&self, message: &str, client: &ClientInfo) -> ClientAction {
        decode::parse(self, message, client)
    }

    fn encode_subscribed(&self, channel: &str, last: Option<&[Publication]>) -> Vec<u8> {
        // The client subscribes to its user channel only after signing in, and gets the confirmation then.
        let name = self.pusher_name(channel).filter(|name| !name.starts_with('#'));
        let Some(name) = name else { return Vec::new() };
        if ChannelKind::from_name(&name).is_cache && last.is_some_and(<[_]>::is_empty) {
            webhooks::report_cache_miss(self, &name);
        }
        encode::subscription_succeeded(&name, last)
    }

    fn encode_error(&self, channel: Option<&Channel>, code: ErrorCode, reason: &str) -> Vec<u8> {
        let reason = if reason.is_empty() { code.message() } else { reason };
        match channel.and_then(|channel| self.pusher_name(channel.as_str())) {
            Some(name) => encode::subscription_error(&name, encode::http_status(code), reason),
            None => encode::command_error(reason),
        }
    }

    fn encode_push(&self, push: &Push<'_>) -> Vec<u8> {
        encode::push(self, push)
    }

    fn encode_progress(&self, channel: &str, progress: Progress) -> Vec<u8> {
        // The messages for a user have no position: they wait in the inbox.
        match channel.strip_prefix(&*self.prefix) {
            Some(name) => resume::encode_progress(self, name, progress),
            None => Vec::new(),
        }
    }

    fn on_publish(&self, channel: &Channel, message: &Message) {
        if let Some(name) = self.pusher_name(channel.as_str()) {
            webhooks::report_client_event(self, &name, message);
        }
    }

    fn excluded_client(&self, message: &Message) -> Option<ClientId> {
        event_data::excluded_client(message)
    }

    fn has_members(&self, channel: &Channel) -> bool {
        self.pusher_name(channel.as_str())
            .is_some_and(|name| ChannelKind::from_name(&name).is_presence)
    }

    fn encode_members(
        &self,
        channel: &Channel,
        users: &mut dyn Iterator<Item = &ClientInfo>,
    ) -> Vec<u8> {
        encode::presence_subscription_succeeded(self, channel.as_str(), users)
    }

    fn encode_close(&self, close_reason: &CloseReason) -> (Vec<u8>, u16) {
        encode::close(close_reason)
    }
}
