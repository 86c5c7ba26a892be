//! The API for frontends: the servers of client protocols, such as the gateway and the Redis port. The [`mailbox`]
//! carries requests to the state machines and replies back. The [`store`] has the cluster's values and queues, and the
//! [`bus`] carries messages between an application's processes, over a reliable channel to each peer. [`traces`]
//! follows sampled publications.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod bus;
pub mod mailbox;
pub mod mutant;
pub mod store;
pub mod traces;
