//! The times at which something is due for a connection: pings, timeouts, expiry, and further attempts.
use super::{Connection, ConnectionKey};
use crate::gateway::rules::Rules;
use crate::gateway::wheel::{TICKS_PER_SECOND, Wheel, ticks};

/// Pause between two attempts at server-side subscriptions that weren't ready.
const RETRY_TICKS: u64 = TICKS_PER_SECOND;

/// Ticks at which something is due; 0 = not at all.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::gateway) struct Due {
    /// The tick of the wheel's entry that counts.
    pub(in crate::gateway) armed: u64,
    /// Close as stale, or drop if closing.
    pub(in crate::gateway) end: u64,
    /// Answer the connect command with the subscriptions that are ready.
    pub(in crate::gateway) connect: u64,
    pub(in crate::gateway) ping: u64,
    pub(in crate::gateway) pong: u64,
    pub(in crate::gateway) retry: u64,
    /// Let a client go on that is held back.
    pub(in crate::gateway) again: u64,
}

impl Due {
    /// The first tick at which something is due.
    fn next(&self) -> Option<u64> {
        let all = [self.end, self.connect, self.ping, self.pong, self.retry, self.again];
        all.into_iter().filter(|&tick| tick != 0).min()
    }
}

impl<S> Connection<S> {
    /// Sets the wheel to the time when something is next due. An earlier entry for the connection is then
    /// stale.
    pub(in crate::gateway) fn arm(&mut self, wheel: &mut Wheel<ConnectionKey>, rules: &Rules) {
        let (unix, now) = (rules.unix_ms() / 1000, wheel.now());
        let seconds = |seconds: u64| now.saturating_add(seconds.saturating_mul(TICKS_PER_SECOND));
        let (mut expiry, mut renewal) = (None, None);
        if !self.closing {
            let end = self.ends(rules).into_iter().flatten().min();
            expiry = end.map(|at| seconds(at.saturating_sub(unix)));
            let next = self.session.next_renewal(rules);
            renewal = next.map(|at| seconds(at.saturating_sub(unix).max(1)));
        }
        let due = self.due.next().into_iter().chain(expiry).chain(renewal);
        let Some(next) = due.min() else { return };
        let tick = wheel.within_reach(next);
        if self.due.armed != tick {
            self.due.armed = tick;
            wheel.set(tick, self.key);
        }
    }

    /// When the connection and the first of its subscriptions end, in seconds of the Unix epoch.
    pub(in crate::gateway) fn ends(&self, rules: &Rules) -> [Option<u64>; 2] {
        let subscriptions = self.session.subscriptions.ends(rules);
        [self.session.login.ends_at(rules), subscriptions.map(|(_, end)| end).min()]
    }

    /// Lets the client go on with the next tick, unless something lets it go on before.
    pub(in crate::gateway) fn look_again(
        &mut self,
        wheel: &mut Wheel<ConnectionKey>,
        rules: &Rules,
    ) {
        if !self.closing && self.due.again == 0 {
            self.due.again = wheel.now() + 1;
            self.arm(wheel, rules);
        }
    }

    /// Sets the time at which the session asks again for subscriptions that weren't ready.
    pub(in crate::gateway) fn set_retry(&mut self, now: u64) {
        if !self.closing {
            let waits = self.session.is_connected() && self.session.subscriptions.has_unready();
            self.due.retry = if waits { now + RETRY_TICKS } else { 0 };
        }
    }

    /// Gives a client that has just been sent everything as much time for its pong as any other.
    pub(in crate::gateway) fn expect_pong(
        &mut self,
        wheel: &mut Wheel<ConnectionKey>,
        rules: &Rules,
    ) {
        if !self.closing && self.due.pong != 0 {
            self.due.pong = wheel.now() + ticks(rules.times.pong_timeout);
            self.arm(wheel, rules);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_tick_that_is_set_is_next() {
        assert_eq!(Due::default().next(), None);
        assert_eq!(Due { end: 9, ping: 4, ..Due::default() }.next(), Some(4));
    }
}
