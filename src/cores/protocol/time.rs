//! The two clocks: the one that the cores get as an argument, and the wall clock, which they never see. The
//! cores read neither.
use std::ops::{Add, Sub};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// How long a gateway waits for an owner. Then it gives a request up and tells its client that it may try again, before
/// SDKs stop waiting after 5 s.
pub const OWNER_TIMEOUT_MS: u64 = 4_500;
/// How long a request may wait for an owner; its sender has given up by then.
pub const PARKED_TIMEOUT_MS: u64 = 5_000;

/// Milliseconds on a clock that never goes back, and that also counts the time for which the machine was
/// suspended. Compare them within one process only. Between nodes, a time travels as the milliseconds that
/// remain.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Millis(pub u64);

impl Millis {
    /// Milliseconds from `earlier` to `self`; 0 if `earlier` is later.
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<u64> for Millis {
    type Output = Self;
    fn add(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }
}

impl Sub<u64> for Millis {
    type Output = Self;
    fn sub(self, ms: u64) -> Self {
        Self(self.0.saturating_sub(ms))
    }
}

/// Reads the time since 1970, for credentials and for display. It may jump, and the clocks of other nodes
/// differ.
pub type WallClock = fn() -> Duration;

/// The wall clock of the machine.
pub fn wall_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
