//! Invariant checkers, one guarantee per file. The mutants prove that each check can fail.
pub(crate) mod agreement;
pub(crate) mod attributes;
pub(crate) mod bus_messages;
pub(crate) mod contiguous;
pub(crate) mod delivery;
pub(crate) mod ephemeral;
pub(crate) mod in_order;
pub(crate) mod no_duplicates;
pub(crate) mod on_close;
pub(crate) mod php_application;
pub(crate) mod positions;
pub(crate) mod presence_queries;
pub(crate) mod serializable;
pub(crate) mod sessions;
pub(crate) mod split_brain;
