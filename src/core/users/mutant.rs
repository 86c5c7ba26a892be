//! This crate's rules for [mutation testing](orbweb_primitives::mutant).

orbweb_primitives::rules! {
    /// If a field of a user's record was changed twice, the change with the later stamp wins.
    LaterStampWins = "later-stamp-wins",
    /// A later owner doesn't delete the start of a subscription that has just ended: another side may have renewed it.
    StartOutlastsFailover = "start-outlasts-failover",
}
