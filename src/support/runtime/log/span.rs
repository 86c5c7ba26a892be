//! The spans that say which peer, claim or client an event is about. The log appends their fields to the event's.
//!
//! A span takes memory, and an instrumented task enters it on every poll. So code that runs for each message, or exists
//! for each client, creates its span only to log: `debug!(parent: &span::client(id), …)` is free while it is disabled.
use std::fmt::Display;

use tracing::{Span, error_span};

/// The target of these spans, which `log.level` doesn't filter.
pub(super) const TARGET: &str = "orbweb_span";

/// The span of a link, liveness connection or direct link to another node.
pub fn link(peer: impl Display) -> Span {
    error_span!(target: TARGET, "link", %peer)
}

/// The span of one of this node's claims of slots.
pub fn claim(claim: u64) -> Span {
    error_span!(target: TARGET, "claim", claim)
}

/// The span of a connection that has a client ID.
pub fn client(client: impl Display) -> Span {
    error_span!(target: TARGET, "connection", %client)
}

/// The span of a connection that is known by its remote address.
pub fn connection(from: impl Display) -> Span {
    error_span!(target: TARGET, "connection", %from)
}
