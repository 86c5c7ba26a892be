//! This crate's rules for [mutation testing](orbweb_protocol::rules).

orbweb_protocol::rules! {
    /// If two nodes know the clients of a dead node, only one of them notifies the workers that these clients are gone.
    OneNodeReportsLostClients = "one-node-reports-lost-clients",
    /// A GatewayWorker node keeps the queue and the routes of a node that is missing, but may still run.
    KeepMissingGateway = "keep-missing-gateway",
    /// Queries of PHP processes include the clients of a missing node until it is declared failed.
    QuerySuspectedGateway = "query-suspected-gateway",
    /// Workers get no `onClose` for a client of a failed node if its user is connected elsewhere.
    SkipReturnedUsers = "skip-returned-users",
    /// `onClose` for the clients of a failed node waits while new clients are logging in.
    WaitForLogins = "wait-for-logins",
    /// By default, `onClose` for a client of a failed node runs only in the worker that served it.
    CloseInSameWorker = "close-in-same-worker",
    /// A node that returns closes the clients for which workers got `onClose` in its absence.
    CloseReportedClients = "close-reported-clients",
    /// With `partition = "majority"`, a node in the minority sends no `onClose` for the clients of other nodes.
    MinorityReportsNobody = "minority-reports-nobody",
    /// A peer gateway whose list of names turns out to be stale gets the messages that were skipped because of it.
    SendSkippedMessages = "send-skipped-messages",
    /// A login that could continue several lost clients continues none.
    OneCandidate = "one-candidate",
    /// Only one login continues a lost client.
    OneSuccessor = "one-successor",
    /// A login doesn't inherit what PHP has withdrawn from the lost client.
    KeepWithdrawn = "keep-withdrawn",
}
