//! The two clocks: the monotonic time that the state machines get as an argument, and the wall clock, which they never
//! see. The state machines read neither clock themselves.
use std::ops::{Add, Sub};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// How long a requester waits for an owner. The request then times out, and the client gets a retryable error before the
/// SDK's own timeout of 5 s.
pub const OWNER_TIMEOUT_MS: u64 = 4_500;
/// How long a request may stay parked while it waits for an owner. Its sender has timed out by then.
pub const PARKED_TIMEOUT_MS: u64 = 5_000;
/// How long a request for values waits after the owner has reported that its slot is busy. It covers the step in which
/// the owner applies the largest write, and sends nothing.
pub const BUSY_EXTENSION_MS: u64 = 10_000;
/// How long such a request waits in total, and how long one script or write keeps a slot busy.
pub const BUSY_TIMEOUT_MS: u64 = 60_000;

/// The longest timeout that a request for values can ask for. Owners recognise the retry of a missing node this long.
pub const REQUEST_TIMEOUT_MS_MAX: u64 = 60_000;
/// The TTL of a revocation whose caller hasn't said when the tokens expire. It is ten years and a day: longer than any
/// TTL that a caller can choose.
pub const OPEN_ENDED_REVOCATION_TTL_MS: u64 = (10 * 365 + 1) * 24 * 3_600_000;

/// The deadline of a request for values whose slot is busy at `now`.
pub fn extended_deadline(started_at: Millis, now: Millis) -> Millis {
    (now + BUSY_EXTENSION_MS).min(started_at + BUSY_TIMEOUT_MS)
}

/// Milliseconds on a monotonic clock that keeps running while the machine is suspended. Values are comparable only
/// within one process. Nodes send each other times as remaining milliseconds.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Millis(pub u64);

impl Millis {
    /// A deadline that never passes.
    pub const NEVER: Self = Self(u64::MAX);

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

impl From<Millis> for Duration {
    fn from(time: Millis) -> Self {
        Self::from_millis(time.0)
    }
}

impl From<Duration> for Millis {
    fn from(time: Duration) -> Self {
        Self(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    }
}

/// Returns the time since the Unix epoch, for credentials and for display. It may jump, and it differs between nodes.
pub type WallClock = fn() -> Duration;

/// The system's wall clock.
pub fn wall_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
