//! This crate's rules for [mutation testing](orbweb_protocol::rules).

orbweb_protocol::rules! {
    /// Bytes that are truncated from a file after a failed write don't reappear after a power loss.
    DurableTruncation = "durable-truncation",
    /// A disk is complete only if it has all bytes that its manifest lists.
    ManifestProvesLength = "manifest-proves-length",
    /// A node whose files are deleted writes all its data again.
    NoticeLostFiles = "notice-lost-files",
}
