//! This crate's rules for [mutation testing](orbweb_protocol::rules).

orbweb_protocol::rules! {
    /// A requester sends a request to the same node again only when that node doesn't have it.
    InquireBeforeResending = "inquire-before-resending",
    /// The owner acknowledges an operation, not the requester.
    OwnerAcknowledges = "owner-acknowledges",
    /// An operation keeps its number when it is retried.
    RetryKeepsNumber = "retry-keeps-number",
    /// A requester accepts an early reply only if it has sent the operation to no other node.
    EarlyReplyNeedsOneCopy = "early-reply-needs-one-copy",
    /// A requester delivers only publications that continue the position that it has reached.
    ContinuesPosition = "continues-position",
    /// A requester compares its member lists with the owners', and announces the joins and leaves that it has missed.
    RepairMemberLists = "repair-member-lists",
    /// A publication without history is sent again if its owner changes before it is confirmed.
    ResendToNewOwner = "resend-to-new-owner",
    /// An owner confirms a publication without history only when all recipients have acknowledged it.
    ConfirmAfterAcks = "confirm-after-acks",
    /// A publication without history is delivered once, even if two owners relay it.
    DeliverOnce = "deliver-once",
    /// A publication that is sent again doesn't reach subscriptions that began after it.
    SkipBeforeSubscription = "skip-before-subscription",
    /// A node whose publications wait asks the preferred owner whether it has missed a claim.
    ComparePromises = "compare-promises",
    /// Publications that a full queue drops are counted before their node returns.
    CountDropsAtOnce = "count-drops-at-once",
    /// A node learns which channels have lost publications, and ends their subscriptions.
    ReportMissedChannels = "report-missed-channels",
    /// It also learns which slots were taken over while it was presumed dead.
    ReportLateSlots = "report-late-slots",
}
