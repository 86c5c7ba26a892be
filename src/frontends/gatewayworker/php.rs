//! Serialized PHP values: [`graph`] parses one, [`merge`] merges two, and [`json`] converts one to JSON.
pub(super) mod graph;
pub(super) mod json;
pub(super) mod merge;
