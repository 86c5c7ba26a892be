//! The data that a node holds: streams of publications, records of users, and values.
pub mod holding;
pub(crate) mod rare;
pub mod stream;
pub mod user;
pub mod values;
