//! The data that a node holds: streams of publications, records of users, and values.
pub(crate) mod lazy_box;
pub mod slot_data;
pub mod stream;
pub mod user;
pub mod values;
