//! What the cluster knows about users, as plain data: nothing here knows how it is replicated.
//!
//! - [`record`]: one user's subscriptions, attributes, online status and revoked tokens.
//! - [`ranges`]: which changes of records a replica has applied, so that a merge tells "deleted" from "never received".
//! - [`subscribers`]: the nodes and clients that are in each channel. Only an owner keeps them.
//! - [`events`]: the webhook events that the backend has yet to acknowledge.
#![forbid(unsafe_code)]
#![deny(clippy::disallowed_methods)]

pub mod events;
pub mod mutant;
pub mod ranges;
pub mod record;
pub mod subscribers;
