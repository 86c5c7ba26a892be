//! The HTTP endpoints of a node: server API, health checks, metrics and demo page. The composition root creates an
//! [`Api`] and serves its routes. Client connections are served by the gateway. `methods.rs` explains how to add a
//! method.
//!
//! A request passes through `routes.rs` or `admin.rs`, then `call.rs`, and then a handler in `methods/`. All of them
//! share the [`Api`] of `state.rs`.
//!
//! The *state machines* implement ownership and delivery. The node's *engine* runs them, and receives requests through
//! an `EngineSender`.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod admin;
mod admin_session;
mod auth;
mod backup;
mod backup_record;
mod call;
pub mod cluster_query;
mod commands;
mod concurrency;
mod content;
pub mod context;
mod demo;
pub mod diagnostics;
pub mod drain;
mod encode;
pub mod error;
mod exposition;
mod findings_metric;
mod health;
mod health_rules;
mod internal;
mod login_limiter;
mod methods;
pub mod metrics;
mod openapi;
mod outbox;
mod owners;
mod params;
pub mod problems;
mod publications;
mod pusher_clients;
pub mod report;
pub mod requester;
mod response;
mod results;
mod routes;
mod schema;
mod sequence;
mod state;
mod tail;
mod tail_readers;
#[cfg(test)]
mod tests;
mod trace;
mod welcome;

pub use backup_record::BackupRecord;
pub use call::BATCH_COMMANDS_MAX;
pub use content::MessageWithKeys;
pub use context::NodeContext;
pub use diagnostics::{Diagnostics, LinkDiagnostics};
pub use drain::{DrainOutcome, DrainStage, DrainState};
pub use error::ApiError;
pub use health::Readiness;
pub use internal::InternalEvent;
pub use methods::channels::{BROADCAST_CHANNELS_MAX, HISTORY_MAX};
pub use methods::closed_ports::{BlockedPath, ClosedPorts};
pub use methods::cluster::ClusterStatus;
pub use methods::forget::ForgetResult;
pub use methods::layout::{Conversion, LayoutResult};
pub use methods::missing_values::GiveUpValuesResult;
pub use methods::monitoring::{ClusterEvents, Top};
pub use methods::recover::RecoverResult;
pub use methods::timeline;
pub use methods::users::USERS_MAX;
pub use methods::values::VALUES_READ_BYTES_MAX;
pub use metrics::ApiMetrics;
pub use report::{
    KeyPlacement, MissingMember, MissingSlots, NodeRef, NodeReport, NodeState, QuorumReport,
    ServingState,
};
pub use requester::Requester;
pub use routes::{admin_router, client_router};
pub use state::{Api, BODY_BYTES_MAX, EngineAccess};
