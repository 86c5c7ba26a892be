//! The records that the checkers read, and the parameters and clients that whole nodes and real processes share.
//!
//! In reading order: [`setup`] generates the parameters, and [`conditions`] describes the faults of the network.
//! [`clock`] provides the time, and [`trace`] logs the run. [`endpoints`], [`client`] and [`websocket`] are the client
//! side. [`history`] records what clients observed, and [`event_log`] what nodes did. [`ephemeral`] is the workload for
//! channels without history, and [`http`] calls the APIs. [`starvation`] takes the CPU from nodes.
pub(crate) mod client;
pub(crate) mod clock;
pub(crate) mod conditions;
pub(crate) mod endpoints;
pub(crate) mod ephemeral;
pub(crate) mod event_log;
pub(crate) mod history;
pub(crate) mod http;
pub(crate) mod setup;
pub(crate) mod starvation;
pub(crate) mod trace;
pub(crate) mod websocket;
