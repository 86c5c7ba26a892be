//! A shard's timers: pings, timeouts, expiry and draining.
use bytes::Bytes;

use orbweb_protocol::codes::DisconnectCode;

use super::Shard;
use crate::connection::{ConnectionKey, Deadlines};
use crate::refusals::Cause;
use crate::socket::Socket;
use crate::timer_wheel::{TICKS_PER_SECOND, ticks};

/// By this time, a hook call for a client has completed or timed out. If a hook has a longer `timeout`,
/// `client.auth_timeout` is longer, too.
const HOOK_WAIT_TICKS: u64 = 6 * TICKS_PER_SECOND;
/// How long a client may take to respond to a close frame.
pub(super) const CLOSE_WAIT_TICKS: u64 = 2 * TICKS_PER_SECOND;

impl<S: Socket> Shard<S> {
    pub(super) fn handle_tick(&mut self) {
        self.requests.flush();
        self.send_paced();
        self.stats.publish_latency.merge_from(&mut self.requests.publish_latencies);
        self.stats.delivery_latency.merge_from(&mut self.queue.latency.latencies);
        let due = self.wheel.advance();
        let now = self.wheel.now();
        for key in due {
            if self
                .connections
                .get_mut(key)
                .is_some_and(|connection| connection.deadlines.armed == now)
            {
                self.handle_deadlines(key, now);
                if let Some(connection) = self.connections.get_mut(key) {
                    connection.arm_timer(&mut self.wheel, &self.rules);
                }
            }
        }
        if now.is_multiple_of(TICKS_PER_SECOND) {
            self.members.request_lists(&mut self.requests, &self.rules);
        }
        self.replays.wake();
        self.request_pages();
        self.resubscribes.refill_budget();
        self.send_resubscribes();
        for key in self.drainer.next_to_drain(&mut self.connections, now) {
            self.migrate(key, DisconnectCode::Shutdown);
        }
        for key in self.drainer.next_to_migrate(&self.connections, &self.rules, now) {
            self.stats.moved.add(1);
            self.migrate(key, DisconnectCode::ForceReconnect);
        }
        self.unsent.sweep();
        self.shed_load();
        self.evict_partial_messages();
        self.write_batch();
    }

    /// Acts on those deadlines of a connection that have passed.
    fn handle_deadlines(&mut self, key: ConnectionKey, now: u64) {
        let unix_seconds = self.rules.unix_ms() / 1000;
        let Some(connection) = self.connections.get_mut(key) else { return };
        let reached = |tick: u64| tick != 0 && tick <= now;
        let Deadlines { close: deadline, connect, ping, pong, retry, resume: resume_at, .. } =
            connection.deadlines;
        let receipt = connection.receipt.as_ref().and_then(|receipt| receipt.timer);
        if connection.closing {
            if reached(deadline) {
                self.remove(key);
            }
            return;
        }
        let [expired, subscription_expired] = connection
            .expiries(&self.rules)
            .map(|deadline| deadline.is_some_and(|at| at <= unix_seconds));
        let renewal_due =
            connection.session.next_renewal(&self.rules).is_some_and(|at| at <= unix_seconds);
        // A pending hook call isn't the client's fault, and has its own timeout.
        let timeout = self.rules.timeouts.connect_timeout;
        let is_hook_pending = connection.session.hooks.has_pending()
            && now < deadline + HOOK_WAIT_TICKS.max(ticks(timeout));
        if reached(deadline) && !is_hook_pending {
            let reason = format!("no connect command succeeded within {} s", timeout.as_secs());
            self.refuse(key, DisconnectCode::Stale, Cause::Stale, &reason);
        } else if reached(pong) && connection.is_backlogged() {
            // The client has a backlog to read first. The next ping shows whether it reads at all.
            connection.deadlines.pong = ping + 1;
        } else if reached(pong) {
            let timeout = self.rules.timeouts.pong_timeout.as_secs();
            let reason = format!("no pong was received within {timeout} s");
            self.refuse(key, DisconnectCode::NoPong, Cause::Silent, &reason);
        } else if expired {
            self.close(key, DisconnectCode::Expired, "");
        } else if reached(connect) {
            self.handle_connect_timeout(key, now);
        } else {
            if subscription_expired {
                self.with_session(key, |session, ctx, effects| {
                    session.unsubscribe_expired(ctx, effects)
                });
            }
            if renewal_due {
                self.with_session(key, |session, ctx, effects| {
                    session.request_renewals(ctx, effects)
                });
            }
            if reached(ping) {
                self.ping(key, now);
            }
            if receipt.is_some_and(reached) {
                self.handle_receipt_timer(key);
            }
            if reached(retry) {
                self.with_session(key, |session, ctx, effects| {
                    session.retry_not_ready(ctx, effects)
                });
                if let Some(connection) = self.connections.get_mut(key) {
                    connection.schedule_retry(now);
                }
            }
            if reached(resume_at) {
                if let Some(connection) = self.connections.get_open(key) {
                    connection.deadlines.resume = 0;
                    if connection.session.sse_cursor.as_ref().is_some_and(|it| it.is_dirty()) {
                        self.queue.push(connection);
                    }
                }
                self.resume(key);
            }
        }
    }

    /// Fails a connect or sign-in that still waits, and drops what was buffered for its success.
    fn handle_connect_timeout(&mut self, key: ConnectionKey, now: u64) {
        self.with_session(key, |session, ctx, effects| {
            session.handle_connect_timeout(ctx, effects)
        });

        let Some(connection) = self.connections.get_open(key) else { return };
        connection.deadlines.connect = 0;
        if !connection.session.is_connected() {
            connection.pre_connect = None;
            connection.receipt = None;
            connection.deadlines.close = now + ticks(self.rules.timeouts.connect_timeout);
            self.track_partial_message(key, usize::MAX, true);
        }
    }

    fn ping(&mut self, key: ConnectionKey, now: u64) {
        let timeouts = self.rules.timeouts;
        let Some(connection) = self.connections.get_open(key) else { return };
        if std::mem::replace(&mut connection.stalled, connection.writer.is_some()) {
            // Pings are predictable, so a client can send timely pongs without reading anything.
            return self.refuse(key, DisconnectCode::Slow, Cause::Slow, "it reads nothing");
        }
        connection.deadlines.ping = now + ticks(timeouts.ping_interval);
        self.send_ping(key);
    }

    /// Sends a ping, unless the previous one is still outstanding. So each pong belongs to the latest ping.
    pub(super) fn send_ping(&mut self, key: ConnectionKey) {
        let connection = self.connections.get_open(key);
        let Some(connection) = connection.filter(|it| it.deadlines.pong == 0) else { return };
        if connection.wire.sends_pongs() {
            connection.deadlines.pong = self.wheel.now() + ticks(self.rules.timeouts.pong_timeout);
        }
        if let Some(receipt) = &mut connection.receipt {
            receipt.record_ping();
        }
        let frame = match connection.session.frame_pings {
            true => Bytes::from_static(crate::ws::EMPTY_PING),
            false => connection.wire.ping(),
        };
        self.push_reply(key, frame);
    }

    /// Runs after the connect reply: releases the buffered frames and commands, and schedules the first ping with
    /// jitter.
    pub(super) fn handle_connected(&mut self, key: ConnectionKey) {
        let (interval, now) = (ticks(self.rules.timeouts.ping_interval), self.wheel.now());
        let first_ping = now + rand::random_range(interval.div_ceil(2)..=interval);
        let Some(connection) = self.connections.get_open(key) else { return };
        connection.deadlines = Deadlines { ping: first_ping, ..Deadlines::default() };
        let buffered = connection.pre_connect.take().unwrap_or_default();
        connection.backlog.append(buffered.frames);
        connection.schedule_retry(now);
        connection.arm_timer(&mut self.wheel, &self.rules);
        self.queue.push(connection);
        self.request_receipt(key);
        self.replays.wake_connection(key.index);
        self.request_pages();
        // The client's next message may have started while it was unauthenticated.
        self.track_partial_message(key, usize::MAX, true);
        if !buffered.commands.is_empty() {
            self.handle_resumed_commands(key, &buffered.commands);
            self.track_partial_message(key, buffered.commands.capacity(), true);
        }
        self.resume(key);
    }

    /// Makes clients with invalidated subscriptions resubscribe, as many as this tick's budget allows.
    pub(super) fn send_resubscribes(&mut self) {
        while let Some((key, channel)) = self.resubscribes.next() {
            self.stats.resubscribes.add(1);
            self.with_session(key, |session, _, effects| {
                session.subscriptions.send_resubscribe(&channel, effects)
            });
        }
    }
}
