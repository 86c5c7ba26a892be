//! Node configuration: all settings, the origin of each value, and validation. The CLI loads it at startup and again on
//! SIGHUP, and passes it to the node.
//!
//! Each setting is declared once, as a field of [`Config`] or of one of its tables, with the macro in `declaration`.
//! [`settings`] lists the declarations for the file, environment variables, flags, `config show` and error messages.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]
#![allow(rustdoc::bare_urls, reason = "the descriptions of settings contain example URLs")]

pub use orbweb_runtime::log::LogFormat;

mod access;
pub mod address;
mod aliases;
pub mod api_key;
mod attribute_keys;
pub mod channels;
mod check;
mod client;
mod data_dir;
mod declaration;
mod env_vars;
pub mod error;
mod events;
mod gatewayworker;
mod grants;
mod hints;
pub mod hook;
pub mod import;
pub mod layers;
pub mod limits;
pub mod log_level;
pub mod network;
mod node;
mod outbox;
pub mod permissions;
mod ports;
mod private_channels;
mod pusher;
pub mod quota;
mod schema;
pub mod secret;
mod secret_files;
pub mod settings;
mod show;
mod similarity;
pub mod size;
#[cfg(test)]
mod tests;
pub mod token_key;
mod traces;
pub mod value;
mod values;
mod weak_secrets;
pub mod web_origin;

pub use access::{ApiConfig, TokenConfig};
pub use address::{HostPort, MESH_PORT_DEFAULT};
pub use api_key::{ApiKey, ApiKeys, ApiRight};
pub use attribute_keys::AttributeKeys;
pub use channels::{Channels, Namespace, RecoveryMode, SlowConsumerPolicy};
pub use client::{ClientConfig, ClientTls, SessionConfig};
pub use env_vars::ProcessEnv;
pub use error::{ConfigError, Problem, SettingOrigin};
pub use events::EventsConfig;
pub use gatewayworker::{
    GatewayWorkerConfig, ListenerConfig, ListenerList, ListenerProtocol, NodeDownClose, Resume,
};
pub use hook::{Hook, HookList, HookName, OnFailure};
pub use layers::Layers;
pub use limits::ClientLimits;
pub use log_level::LogLevel;
pub use network::Network;
pub use node::{
    COPIES_MAX, Config, CongestionControl, DegradedMode, LinkTls, LogConfig, Partition, WEIGHT_MAX,
    ZONE_BYTES_MAX,
};
pub use outbox::OutboxConfig;
pub use ports::{PortAddress, PortLimits, PortProtocol, PortsConfig, RedisConfig, WorkermanConfig};
pub use pusher::{
    PusherApp, PusherApps, PusherConfig, PusherLimits, PusherWebhook, PusherWebhooks,
    is_cache_channel, is_presence_channel, is_signed_channel,
};
pub use quota::Quota;
pub use secret::SecretString;
pub use size::ByteSize;
pub use token_key::TokenKey;
pub use traces::TracesConfig;
pub use value::MeshListen;
pub use values::ValuesConfig;
