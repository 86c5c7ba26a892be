//! Values of PHP applications: [`graph`] reads one, [`merge`] unites two of them, and [`json`] turns one into JSON.
pub(super) mod graph;
pub(super) mod json;
pub(super) mod merge;
