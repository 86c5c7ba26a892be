//! Work that is due at certain times: pings, timeouts, expiry, draining.
use bytes::Bytes;

use crate::protocol::codes::Disconnect;

use super::Shard;
use crate::gateway::connection::{ConnectionKey, Due};
use crate::gateway::refusals::Cause;
use crate::gateway::socket::Socket;
use crate::gateway::wheel::{TICKS_PER_SECOND, ticks};

/// A backend that is asked about a client has answered by then, or the session does without. With a longer `timeout`
/// of its hook, `client.auth_timeout` is longer, too.
const ASKED_TICKS: u64 = 6 * TICKS_PER_SECOND;
/// How long a client may take to answer a close frame.
pub(super) const CLOSE_WAIT_TICKS: u64 = 2 * TICKS_PER_SECOND;

impl<S: Socket> Shard<S> {
    pub(super) fn handle_tick(&mut self) {
        self.requests.tell_rest();
        self.stats.published.gather(&mut self.requests.published);
        self.stats.delivered.gather(&mut self.queue.underway.took);
        let due = self.wheel.advance();
        let now = self.wheel.now();
        for key in due {
            if self.connections.get_mut(key).is_some_and(|connection| connection.due.armed == now) {
                self.handle_due(key, now);
                if let Some(connection) = self.connections.get_mut(key) {
                    connection.arm(&mut self.wheel, &self.rules);
                }
            }
        }
        if now.is_multiple_of(TICKS_PER_SECOND) {
            self.members.check(now, &mut self.requests, &self.rules);
        }
        self.lapses.renew();
        self.tell_lapsed();
        for key in self.leavers.drained(&mut self.connections, now) {
            self.close(key, Disconnect::Shutdown, "");
        }
        for key in self.leavers.moved(&self.connections, now) {
            self.stats.moved.add(1);
            self.close(key, Disconnect::ForceReconnect, "");
        }
        self.unsent.let_go();
        self.shed();
        self.make_room();
        self.write_batch();
    }

    fn handle_due(&mut self, key: ConnectionKey, now: u64) {
        let unix = self.rules.unix_ms() / 1000;
        let Some(connection) = self.connections.get_mut(key) else { return };
        let reached = |tick: u64| tick != 0 && tick <= now;
        let Due { end, connect, ping, pong, retry, again, .. } = connection.due;
        if connection.closing {
            if reached(end) {
                self.remove(key);
            }
            return;
        }
        let [expired, ended] =
            connection.ends(&self.rules).map(|end| end.is_some_and(|at| at <= unix));
        let renews = connection.session.next_renewal(&self.rules).is_some_and(|at| at <= unix);
        // The client has done its part. The question has a time limit of its own.
        let wait = self.rules.times.connect_timeout;
        let is_asked_about =
            connection.session.inquiries.has_pending() && now < end + ASKED_TICKS.max(ticks(wait));
        if reached(end) && !is_asked_about {
            let why = format!("no connect command succeeded within {} s", wait.as_secs());
            self.refuse(key, Disconnect::Stale, Cause::Stale, &why);
        } else if reached(pong) && connection.is_behind() {
            // The client has much to read first. The next ping shows whether it reads at all.
            connection.due.pong = ping + 1;
        } else if reached(pong) {
            let wait = self.rules.times.pong_timeout.as_secs();
            let why = format!("no answer to a ping came within {wait} s");
            self.refuse(key, Disconnect::NoPong, Cause::Silent, &why);
        } else if expired {
            self.close(key, Disconnect::Expired, "");
        } else if reached(connect) {
            self.session(key, |session, scene, effects| session.finish_connect(scene, effects));
        } else {
            if ended {
                self.session(key, |session, scene, effects| session.end_expired(scene, effects));
            }
            if renews {
                self.session(key, |session, scene, effects| session.renew(scene, effects));
            }
            if reached(ping) {
                self.ping(key, now);
            }
            if reached(retry) {
                self.session(key, |session, scene, effects| session.retry_unready(scene, effects));
                if let Some(connection) = self.connections.get_mut(key) {
                    connection.set_retry(now);
                }
            }
            if reached(again) {
                if let Some(connection) = self.connections.open(key) {
                    connection.due.again = 0;
                    if connection.session.bookmark.as_ref().is_some_and(|it| it.is_untold()) {
                        self.queue.push(connection);
                    }
                }
                self.go_on(key);
            }
        }
    }

    fn ping(&mut self, key: ConnectionKey, now: u64) {
        let times = self.rules.times;
        let Some(connection) = self.connections.open(key) else { return };
        if std::mem::replace(&mut connection.stuck, connection.writer.is_some()) {
            // Clients know when pings come. One that answers them in time may still not have read any.
            return self.refuse(key, Disconnect::Slow, Cause::Slow, "it reads nothing");
        }
        connection.due.ping = now + ticks(times.ping_interval);
        if connection.due.pong != 0 {
            // The client still has to read the last one.
            return;
        }
        if connection.wire.answers_pings() {
            connection.due.pong = now + ticks(times.pong_timeout);
        }
        let frame = match connection.session.frame_pings {
            true => Bytes::from_static(b"\x89\x00"),
            false => connection.wire.ping(),
        };
        self.push_reply(key, frame);
    }

    /// After the connect reply, adds what waited for it and begins the pings, spread over time.
    pub(super) fn handle_connected(&mut self, key: ConnectionKey) {
        let (interval, now) = (ticks(self.rules.times.ping_interval), self.wheel.now());
        let first = now + rand::random_range(interval.div_ceil(2)..=interval);
        let Some(connection) = self.connections.open(key) else { return };
        connection.due = Due { ping: first, ..Due::default() };
        let held = connection.held.take().unwrap_or_default();
        connection.backlog.append(held.frames);
        connection.set_retry(now);
        connection.arm(&mut self.wheel, &self.rules);
        self.queue.push(connection);
        // Its next message may have begun while it was a stranger.
        self.count_unfinished(key, usize::MAX, true);
        if !held.commands.is_empty() {
            self.handle_first(key, &held.commands);
            self.count_unfinished(key, held.commands.capacity(), true);
        }
        self.go_on(key);
    }

    /// Tells clients to subscribe again where their subscriptions have lapsed, as many as this tick allows.
    pub(super) fn tell_lapsed(&mut self) {
        while let Some((key, channel)) = self.lapses.next() {
            self.stats.resubscribes.add(1);
            self.session(key, |session, _, effects| {
                session.subscriptions.tell_lapsed(&channel, effects)
            });
        }
    }
}
