//! This crate's rules for [mutation testing](orbweb_protocol::rules).

orbweb_protocol::rules! {
    /// A key is copied to its new slot only if no other node has copied one since it was read.
    GuardMoves = "guard-moves",
/// A key that can't move is read from its old slot.
ReadFromSource = "read-from-source",
/// A key that doesn't fit into its new slot is deleted from its old one.
DeleteFromSource = "delete-from-source",
/// A scan of a database fails if its keys have moved meanwhile.
ScanNoticesConversion = "scan-notices-conversion",
    /// The bus, which carries messages between backend processes, retransmits messages that another node hasn't
    /// acknowledged.
    BusRetransmits = "bus-retransmits",
    /// A subscription is acknowledged only when all live nodes know of it.
    BusWaitsForAcks = "bus-waits-for-acks",
    /// A node that hasn't announced its subscriptions yet gets all messages.
    BusSendsToUnannounced = "bus-sends-to-unannounced",
    /// A node that has just started buffers its messages for nodes that it doesn't know yet.
    BusBuffersAtStartup = "bus-buffers-at-startup",
    /// Messages are buffered for a node that is briefly missing.
    BusWaitsForMissing = "bus-waits-for-missing",
    /// If messages for a node were dropped, its subscribers are disconnected.
    BusReportsGaps = "bus-reports-gaps",
    /// A node that has discarded the subscriptions of a peer requests them again.
    BusResyncsSubscriptions = "bus-resyncs-subscriptions",
    /// Subscribers on a failed node aren't counted.
    BusCountsLiveNodes = "bus-counts-live-nodes",
    /// Subscribers on a missing node are counted and served until it is declared failed.
    BusKeepsSuspected = "bus-keeps-suspected",
    /// Neither publishers nor subscribers wait long for a stalled node.
    BusSkipsStalledNodes = "bus-skips-stalled-nodes",
    /// The next process of a node gets the messages that were queued for the previous one.
    BusResumesQueues = "bus-resumes-queues",
}
