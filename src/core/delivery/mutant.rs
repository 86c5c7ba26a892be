//! This crate's rules for [mutation testing](orbweb_protocol::mutant).

orbweb_protocol::rules! {
    /// A requester sends a request to the same node again only when that node doesn't have it.
    InquireBeforeResending = "inquire-before-resending",
    /// The owner acknowledges an operation, not the requester.
    OwnerAcknowledges = "owner-acknowledges",
    /// An operation keeps its number when it is retried.
    RetryKeepsNumber = "retry-keeps-number",
    /// A requester delivers only publications that continue the position that it has reached.
    ContinuesPosition = "continues-position",
    /// A requester compares its member lists with the owners', and announces the joins and leaves that it has missed.
    RepairMemberLists = "repair-member-lists",
}
