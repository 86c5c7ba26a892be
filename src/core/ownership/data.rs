//! The data that a node stores: publication streams, user records, and values.
pub(crate) mod lazy_box;
mod memory_size;
pub mod slot_data;
pub mod stream;
pub mod user;
pub mod values;
