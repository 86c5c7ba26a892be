//! This crate's rules for [mutation testing](orbweb_primitives::mutant).

orbweb_primitives::rules! {
    /// If a field of a user's record was changed twice, the change with the later stamp wins.
    LaterStampWins = "later-stamp-wins",
}
