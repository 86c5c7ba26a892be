//! Clients and services that speak Pusher: pusher-js, Laravel Echo, and the libraries of many languages. An app's channels
//! are those of a namespace, so that clients with other SDKs can share them. The gateway has the connections, and the server
//! API does what services want. This part translates.
//!
//! - [`App`]: keys, signatures, and names.
//! - `hearing` reads what clients send, and `telling` writes what they get.
//! - [`Webhooks`] tell an application what happens in its channels.
//! - `service` answers the requests of services, `request` checks who has signed them, and `shapes` has
//!   their JSON.
//! - `content`: the data of events.
mod app;
mod content;
mod hearing;
mod request;
mod service;
mod shapes;
mod telling;
mod webhooks;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Query;
use axum::http::Uri;
use serde::Deserialize;

use crate::gateway::dialect::{Deed, Dialect, Farewell, Introduction, Reception, Rejection};
use crate::gateway::{Cause, Origins};
use crate::protocol::channel::Channel;
use crate::protocol::client::Push;
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::ClientId;
use crate::protocol::message::{ClientInfo, Message, Publication};

pub use app::App;
use app::NameRules;
pub use service::routes;
use telling::{UNKNOWN_APP, quoted};
pub use webhooks::{WebhookKinds, Webhooks};

/// All apps of this node.
#[derive(Debug)]
pub struct Apps(Vec<Arc<App>>);

impl Apps {
    /// These apps; `None` if there are none.
    pub fn new(apps: impl Iterator<Item = App>) -> Option<Arc<Self>> {
        let apps: Vec<_> = apps.map(Arc::new).collect();
        (!apps.is_empty()).then(|| Arc::new(Self(apps)))
    }

    fn by_key(&self, key: &str) -> Option<&Arc<App>> {
        self.0.iter().find(|app| app.key == key)
    }
}

/// The parameters with which libraries introduce themselves. Some send none.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Library {
    client: String,
    version: String,
}

impl Reception for Apps {
    fn path(&self) -> &'static str {
        "/app/{key}"
    }

    fn receive(&self, uri: &Uri) -> Introduction {
        let key = uri.path().rsplit('/').next().unwrap_or_default();
        let app = self.by_key(key);
        let library = Query::<Library>::try_from_uri(uri).map(|Query(it)| it).unwrap_or_default();
        let refused = app.is_none().then(|| {
            let reason = format!("App key {} does not exist", quoted(key));
            Rejection { cause: Cause::App, end: Farewell { code: UNKNOWN_APP, reason } }
        });
        Introduction {
            // All write the end of a connection in the same words.
            dialect: app.unwrap_or(&self.0[0]).clone(),
            app_name: format!("pusher {}", library.client).trim_end().into(),
            app_version: library.version.into(),
            origins: app.map_or(Origins::Any, |app| app.origins.clone()),
            connections_max: app.map_or(0, |app| app.connections_max),
            refused,
        }
    }

    fn dialect(&self, id: &str) -> Option<Arc<dyn Dialect>> {
        self.by_key(id).map(|app| app.clone() as _)
    }
}

impl Dialect for App {
    fn name(&self) -> &'static str {
        "pusher"
    }

    fn id(&self) -> &str {
        &self.key
    }

    fn greet(&self, client: ClientId, ping_interval: Duration) -> Vec<u8> {
        telling::connected(client, ping_interval)
    }

    fn read(&self, message: &str, client: &ClientInfo) -> Deed {
        hearing::read(self, message, client)
    }

    fn begin(&self, channel: &str, last: Option<&[Publication]>) -> Vec<u8> {
        // The client asks for its user's channel only when it has signed in, and is answered then.
        let name = self.name_of(channel).filter(|name| !name.starts_with('#'));
        let Some(name) = name else { return Vec::new() };
        if NameRules::of(&name).keeps_last && last.is_some_and(<[_]>::is_empty) {
            self.report(|| webhooks::cache_miss(&name));
        }
        telling::begun(&name, last)
    }

    fn refuse(&self, channel: Option<&Channel>, code: ErrorCode, why: &str) -> Vec<u8> {
        let why = if why.is_empty() { code.message() } else { why };
        match channel.and_then(|channel| self.name_of(channel.as_str())) {
            Some(name) => telling::not_subscribed(&name, telling::status(code), why),
            None => telling::not_done(why),
        }
    }

    fn push(&self, push: &Push<'_>) -> Vec<u8> {
        telling::push(self, push)
    }

    fn note_publication(&self, channel: &Channel, message: &Message) {
        if let Some(name) = self.name_of(channel.as_str()) {
            self.report(|| webhooks::client_event(self, &name, message));
        }
    }

    fn except(&self, message: &Message) -> Option<ClientId> {
        content::except(message)
    }

    fn has_members(&self, channel: &Channel) -> bool {
        self.name_of(channel.as_str()).is_some_and(|name| NameRules::of(&name).has_members)
    }

    fn members(&self, channel: &Channel, users: &mut dyn Iterator<Item = &ClientInfo>) -> Vec<u8> {
        telling::members(self, channel.as_str(), users)
    }

    fn close(&self, end: &Farewell) -> (Vec<u8>, u16) {
        telling::end(end)
    }
}

#[cfg(test)]
mod tests;
