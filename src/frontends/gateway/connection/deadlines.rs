//! The deadlines of a connection: pings, timeouts, expiry and retries.
use super::{Connection, ConnectionKey};
use crate::rules::Rules;
use crate::timer_wheel::{TICKS_PER_SECOND, TimerWheel, ticks};

/// The retry interval for server-side subscriptions that weren't ready.
const RETRY_TICKS: u64 = TICKS_PER_SECOND;

/// Deadlines in ticks; 0 means unset.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Deadlines {
    /// The tick of the connection's current entry in the timer wheel.
    pub(crate) armed: u64,
    /// When to close the connection because no connect command has arrived, or to drop it if it is already closing.
    pub(crate) close: u64,
    /// When a connect or sign-in fails that still waits for an owner.
    pub(crate) connect: u64,
    pub(crate) ping: u64,
    pub(crate) pong: u64,
    /// When to retry the server-side subscriptions that weren't ready.
    pub(crate) retry: u64,
    /// When to resume a paused client.
    pub(crate) resume: u64,
}

impl Deadlines {
    /// The earliest deadline that is set.
    fn earliest(&self) -> Option<u64> {
        let all = [self.close, self.connect, self.ping, self.pong, self.retry, self.resume];
        all.into_iter().filter(|&tick| tick != 0).min()
    }
}

impl<S> Connection<S> {
    /// Arms the timer wheel for the earliest deadline. This makes any previous entry for the connection stale.
    pub(crate) fn arm_timer(&mut self, wheel: &mut TimerWheel<ConnectionKey>, rules: &Rules) {
        let (unix_secs, now) = (rules.unix_ms() / 1000, wheel.now());
        let tick_after =
            |seconds: u64| now.saturating_add(seconds.saturating_mul(TICKS_PER_SECOND));
        let (mut expiry, mut renewal) = (None, None);
        if !self.closing {
            let expires_at = self.expiries(rules).into_iter().flatten().min();
            expiry = expires_at.map(|at| tick_after(at.saturating_sub(unix_secs)));
            let next = self.session.next_renewal(rules);
            renewal = next.map(|at| tick_after(at.saturating_sub(unix_secs).max(1)));
        }
        let receipt = self.receipt.as_ref().and_then(|receipt| receipt.timer);
        let deadlines =
            self.deadlines.earliest().into_iter().chain(expiry).chain(renewal).chain(receipt);
        let Some(next) = deadlines.min() else { return };
        let tick = wheel.clamp_to_horizon(next);
        if self.deadlines.armed != tick {
            self.deadlines.armed = tick;
            wheel.insert(tick, self.key);
        }
    }

    /// When the connection and the first of its subscriptions expire, in Unix seconds.
    pub(crate) fn expiries(&self, rules: &Rules) -> [Option<u64>; 2] {
        let subscriptions = self.session.subscriptions.expiries(rules);
        [self.session.auth.closes_at(rules), subscriptions.map(|(_, expires_at)| expires_at).min()]
    }

    /// Resumes the client at the next tick, unless another event resumes it earlier. The timer continues deferred
    /// commands and paused reads, and retries a delayed write.
    pub(crate) fn schedule_resume(&mut self, wheel: &mut TimerWheel<ConnectionKey>, rules: &Rules) {
        if !self.closing && self.deadlines.resume == 0 {
            self.deadlines.resume = wheel.now() + 1;
            self.arm_timer(wheel, rules);
        }
    }

    /// Schedules the session's next attempt at subscriptions that weren't ready.
    pub(crate) fn schedule_retry(&mut self, now: u64) {
        if !self.closing {
            let needs_retry = self.session.subscriptions.needs_retry();
            self.deadlines.retry = if needs_retry { now + RETRY_TICKS } else { 0 };
        }
    }

    /// Restarts the pong timeout of a client whose backlog has just emptied, so that it has as much time as any other.
    pub(crate) fn extend_pong_deadline(
        &mut self,
        wheel: &mut TimerWheel<ConnectionKey>,
        rules: &Rules,
    ) {
        if !self.closing && self.deadlines.pong != 0 {
            self.deadlines.pong = wheel.now() + ticks(rules.timeouts.pong_timeout);
            self.arm_timer(wheel, rules);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_deadline_ignores_unset_ones() {
        assert_eq!(Deadlines::default().earliest(), None);
        assert_eq!(Deadlines { close: 9, ping: 4, ..Deadlines::default() }.earliest(), Some(4));
    }
}
