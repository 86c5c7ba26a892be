//! This crate's rules for [mutation testing](orbweb_protocol::mutant).

orbweb_protocol::rules! {
    /// Bytes that are truncated from a file after a failed write don't reappear after a power loss.
    DurableTruncation = "durable-truncation",
}
