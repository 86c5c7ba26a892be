//! The data that a node stores: publication streams, user records, and values.
pub mod slot_data;
