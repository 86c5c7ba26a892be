//! The Pusher protocol, for clients and backends: pusher-js, Laravel Echo, and the server libraries of many languages.
//! An app's channels are those of a namespace, so clients with other SDKs can share them. The gateway manages the
//! connections, and the server API executes the backends' requests. This module only translates.
//!
//! - [`App`]: keys, signatures and name mapping.
//! - `dialect` connects the apps to the gateway.
//! - `decode` parses client messages, and `encode` builds the messages to clients.
//! - [`PusherFormat`] notifies an application of what happens in its channels.
//! - `http_api` serves Pusher's HTTP API, `auth` verifies its request signatures, and `schema` has its JSON types.
//! - `resume` lets a page get the events that it has missed.
//! - `health` has the health checks of Reverb and soketi.
//! - `event_data`: the mapping between events and publications. `user_id`: IDs that are numbers.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod app;
mod auth;
mod decode;
mod dialect;
mod encode;
mod event_data;
mod health;
mod http_api;
mod resume;
mod schema;
mod user_id;
mod webhooks;

pub use app::{App, Apps};
pub use http_api::routes;
pub use webhooks::PusherFormat;

#[cfg(test)]
mod tests;
