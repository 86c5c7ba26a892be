//! Writes to connections, and closes them.
use std::rc::Rc;

use crate::backlog::{Backlog, WRITE_BYTES_MAX};
use orbweb_protocol::codes::DisconnectCode;
use orbweb_runtime::log::span;
use orbweb_runtime::tasks;

use super::{Shard, SharedShard, WeakShard, timers};
use crate::connection::{ConnectionKey, WriteOutcome};
use crate::refusals::Cause;
use crate::session::Context;
use crate::socket::Socket;
use crate::wire::WireFormat;

/// Maximum number of bytes that the shard writes to subscribers of large channels before it yields: about 0.2 ms.
const SLICE_BYTES_MAX: usize = 512 * 1024;
/// A backlog with more reply bytes than this is large. Writing many such backlogs at once would block the shard.
const LARGE_REPLY_BACKLOG_BYTES: usize = 32 * 1024;

impl<S: Socket> Shard<S> {
    /// Writes the output of the batch, with one vectored write per connection. A write can resume a client's deferred
    /// requests, which may produce more output immediately.
    pub(super) fn write_batch(&mut self) {
        while let Some(key) = self.queue.next() {
            self.write_one(key);
        }
        if self.queue.batch_written(|| self.rules.unix_us()) {
            spawn_time_sliced(&self.weak_self, "large channels", Self::write_large_channels);
        }
    }

    /// Writes to one connection that has output from the batch.
    fn write_one(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        connection.queue_flags.batch = false;
        let is_blocked = connection.writer.is_some();
        if !is_blocked && !is_large(&connection.backlog) {
            return self.write_or_wait(key);
        }
        self.unsent.account(&mut connection.backlog);
        if !is_blocked {
            self.queue_large_backlog(key);
        }
    }

    /// Queues a connection with a large backlog for a later time slice.
    fn queue_large_backlog(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        if self.queue.push_large_backlog(connection) {
            spawn_time_sliced(&self.weak_self, "large backlogs", Self::write_next_large_backlog);
        }
    }

    /// Writes to the next connection with a large backlog. Returns whether there was one.
    fn write_next_large_backlog(&mut self) -> bool {
        let Some(key) = self.queue.next_large_backlog() else { return false };
        if let Some(connection) = self.connections.get_mut(key) {
            connection.queue_flags.large_backlog = false;
            if connection.writer.is_none() && !connection.backlog.is_empty() {
                self.write_or_wait(key);
                self.write_batch();
            }
        }
        true
    }

    /// Writes to subscribers of large channels for one time slice. Returns whether any are left.
    fn write_large_channels(&mut self) -> bool {
        let mut bytes = 0;
        for _ in 0..self.queue.slice_len() {
            if bytes >= SLICE_BYTES_MAX {
                break;
            }
            let Some((key, size_class)) = self.queue.large_channels.pop() else { break };
            let Some(connection) = self.connections.get_mut(key) else { continue };
            connection.queue_flags.size_classes &= !(1 << size_class);
            // The backlog may already be empty: a connection is queued once for each size class of its channels.
            if connection.writer.is_none() && !connection.backlog.is_empty() {
                bytes += connection.backlog.bytes().min(WRITE_BYTES_MAX);
                self.write_or_wait(key);
            }
        }
        let has_more = self.queue.slice_written(|| self.rules.unix_us());
        self.write_batch();
        has_more
    }

    /// Writes to a connection that has no `writer`. If the socket is full, spawns a task that continues when it is
    /// writable.
    fn write_or_wait(&mut self, key: ConnectionKey) {
        match self.write(key) {
            WriteOutcome::FlushedIdle => return,
            WriteOutcome::SocketFull => {
                let connection = self.connections.get_mut(key);
                if let Some((connection, shard)) = connection.zip(self.weak_self.upgrade()) {
                    let writer = write_loop(shard, connection.socket.clone(), key);
                    connection.writer = Some(tasks::local::spawn_isolated(writer).abort_handle());
                    for frame in connection.backlog.deliveries() {
                        self.unsent.track(frame);
                    }
                }
            }
            WriteOutcome::Partial => self.queue_large_backlog(key),
            WriteOutcome::Flushed | WriteOutcome::Closed => {}
        }
        self.handle_write_progress(key);
    }

    /// Continues writing to a connection whose socket was full. `broken` means that the socket is no longer writable.
    fn continue_write(&mut self, key: ConnectionKey, broken: bool) -> WriteOutcome {
        if broken {
            self.remove(key);
        }
        let outcome = self.write(key);
        if outcome.is_flushed()
            && let Some(connection) = self.connections.get_mut(key)
        {
            connection.writer = None;
            connection.extend_pong_deadline(&mut self.wheel, &self.rules);
        }
        self.handle_write_progress(key);
        self.write_batch();
        outcome
    }

    pub(super) fn write(&mut self, key: ConnectionKey) -> WriteOutcome {
        let Some(connection) = self.connections.get_mut(key) else { return WriteOutcome::Closed };
        if connection.wire == WireFormat::UniSse && connection.send_cursor(self.wheel.now()) {
            // The write of the cursor is delayed. The resume timer retries it at the next tick.
            connection.schedule_resume(&mut self.wheel, &self.rules);
        }
        let outcome = connection.write(&self.stats.bytes_out);
        if outcome == WriteOutcome::Closed {
            self.remove(key);
        }
        outcome
    }

    /// Closes a connection, and counts and logs the reason under `cause`.
    pub(super) fn refuse(
        &mut self,
        key: ConnectionKey,
        code: DisconnectCode,
        cause: Cause,
        reason: &str,
    ) {
        if let Some(connection) = self.connections.get_open(key) {
            let info = &connection.session.info;
            self.rules.refusals.record_for_user(info.client, &info.user, cause, reason);
            self.close(key, code, reason);
        }
    }

    /// Closes a connection with a protocol close code, after the queued messages. A slow consumer gets only the rest of
    /// a partially written frame. The close frame includes `reason`, unless it is empty.
    pub(super) fn close(&mut self, key: ConnectionKey, code: DisconnectCode, reason: &str) {
        let counter = match code {
            DisconnectCode::Slow => Some(&self.stats.closed_slow),
            DisconnectCode::NoPong => Some(&self.stats.closed_silent),
            DisconnectCode::BadRequest | DisconnectCode::TooManyRequests => {
                Some(&self.stats.closed_bad)
            }
            _ => None,
        };
        if let Some(counter) = counter {
            counter.add(1);
        }
        self.close_with(key, code.code(), &code.close_reason(reason));
    }

    /// Closes a connection so that its client moves to another node. The client may have sent commands that are still on
    /// their way, so its session lasts until it has closed, too.
    pub(super) fn migrate(&mut self, key: ConnectionKey, code: DisconnectCode) {
        let Some(connection) = self.connections.get_open(key) else { return };
        connection.is_migrating = connection.session.is_connected() && !connection.discard_input;
        self.close(key, code, "");
        self.resume(key);
    }

    pub(super) fn close_with(&mut self, key: ConnectionKey, code: u16, reason: &str) {
        let Some(connection) = self.connections.get_open(key) else { return };
        if is_incident(code, reason) {
            let user = &connection.session.info.user;
            self.rules.refusals.record_incident(user, || {
                format!("closed a connection of {user} with code {code}: {reason}")
            });
        }
        connection.close(code, reason, self.wheel.now() + timers::CLOSE_WAIT_TICKS);
        tracing::debug!(parent: &span::client(connection.session.info.client), code, reason, "connection.close");
        connection.arm_timer(&mut self.wheel, &self.rules);
        self.queue.push(connection);
        match connection.is_migrating {
            true => self.stop_deliveries(key),
            false => self.close_session(key),
        }
    }

    /// Ends the deliveries to a connection, which keeps its permissions as a subscriber.
    fn stop_deliveries(&mut self, key: ConnectionKey) {
        self.report_last_receipt(key);
        self.with_session(key, |session, _, effects| {
            effects.unsubscribed.extend(session.subscriptions.channels().cloned());
        });
    }

    /// Handles the client's close frame, which may be the response to the gateway's.
    pub(super) fn handle_close(&mut self, key: ConnectionKey, code: u16) {
        if self.connections.get_open(key).is_some() {
            let code = if code == 1005 { 1000 } else { code };
            self.close_with(key, code, "");
            self.write(key);
        }
        self.remove(key);
    }

    /// Drops a connection, which closes its socket.
    pub(super) fn remove(&mut self, key: ConnectionKey) {
        self.close_session(key);
        let Some(connection) = self.connections.remove(key) else { return };
        self.unsent.release(&connection.backlog);
        self.partial_messages.update(key, false, 0, false);
        if connection.wire.uses_emulation() {
            self.forwarding.keys.remove(&connection.session.info.client);
        }
        self.stats.connections.sub(1);
        self.load.remove_connection();
        // One of the two tasks may be the caller. It then stops at its next await.
        for task in [connection.reader, connection.writer].into_iter().flatten() {
            task.abort();
        }
    }

    fn close_session(&mut self, key: ConnectionKey) {
        self.report_last_receipt(key);
        let Some(connection) = self.connections.get_mut(key) else { return };
        let rules = self.rules.clone();
        let ctx = Context::new(&rules);
        let mut effects = connection.new_effects();
        connection.session.close(ctx, &mut effects);
        self.apply_effects(key, effects, ctx);
    }

    /// Closes all connections. Clients get only the messages that can be written without blocking.
    pub(super) fn stop(&mut self) {
        for key in self.connections.keys(|_| true) {
            self.close(key, DisconnectCode::Shutdown, "");
            while self.write(key) == WriteOutcome::Partial {}
            self.remove(key);
        }
    }
}

/// Whether a backlog is so large that other connections are written first.
fn is_large(backlog: &Backlog) -> bool {
    backlog.bytes() > WRITE_BYTES_MAX || backlog.reply_bytes() > LARGE_REPLY_BACKLOG_BYTES
}

/// Whether a close is recorded as an incident: a problem of the user that operators can look up. Clients that close the
/// connection themselves give no reason, and migrated clients reconnect immediately.
fn is_incident(code: u16, reason: &str) -> bool {
    let migration_codes = [DisconnectCode::Shutdown, DisconnectCode::ForceReconnect];
    !reason.is_empty() && !migration_codes.map(DisconnectCode::code).contains(&code)
}

/// Spawns a task that calls `run_slice` until it returns false, and yields between calls.
fn spawn_time_sliced<S: Socket>(
    shard: &WeakShard<S>,
    task: &'static str,
    run_slice: fn(&mut Shard<S>) -> bool,
) {
    let Some(shard) = shard.upgrade() else { return };
    tasks::local::spawn_background(task, async move {
        while run_slice(&mut shard.borrow_mut()) {
            tokio::task::yield_now().await;
        }
    });
}

/// Writes to a connection whose socket is full, until its backlog is empty.
async fn write_loop<S: Socket>(shard: SharedShard<S>, socket: Rc<S>, key: ConnectionKey) {
    loop {
        let broken = socket.writable().await.is_err();
        let outcome = shard.borrow_mut().continue_write(key, broken);
        match outcome {
            WriteOutcome::Flushed | WriteOutcome::FlushedIdle | WriteOutcome::Closed => return,
            WriteOutcome::Partial => tokio::task::yield_now().await,
            WriteOutcome::SocketFull => {}
        }
    }
}
