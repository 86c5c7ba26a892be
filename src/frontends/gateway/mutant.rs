//! This crate's rules for [mutation testing](orbweb_protocol::rules).

orbweb_protocol::rules! {
    /// A client learns of a new epoch no later than with the first publication of that epoch.
    ReportEpoch = "report-epoch",
    /// A client that resubscribes doesn't get the publications that its last reply has omitted as already seen.
    RememberSkip = "remember-skip",
    /// A requester notifies the owner when a client unsubscribes.
    ReportUnsubscribe = "report-unsubscribe",
    /// A message in an inbox counts as received only when the client has answered a later ping.
    ReceiptNeedsPong = "receipt-needs-pong",
    /// A reconnecting client gets a stored subscription from the position at which it began.
    StartStoredSubscription = "start-stored-subscription",
    /// A connect succeeds only with the user's record, and a response for each server-side subscription.
    ConnectNeedsOwners = "connect-needs-owners",
    /// A sign-in is confirmed only with the user's record.
    SignInNeedsRecord = "sign-in-needs-record",
    /// A token is refused if it may be older than the loss of its user's revocations.
    RefuseOlderTokens = "refuse-older-tokens",
    /// Subscriptions wait in their shard while those in flight are slow.
    PaceSubscriptions = "pace-subscriptions",
}
