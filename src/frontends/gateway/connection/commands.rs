//! Processes a client's commands as far as its limits allow, and decides when to apply backpressure.
use std::borrow::Cow;

use super::{Connection, ConnectionKey, Deadlines};
use crate::deferred::{DEFERRED_BYTES_MAX, append};
use crate::large_reads::UNREAD_REPLY_BYTES_MAX;
use crate::limits::LimitExceeded;
use crate::refusals::Cause;
use crate::session::{Context, Effects};
use crate::timer_wheel::{TICKS_PER_SECOND, TimerWheel};
use orbweb_centrifuge::{Commands, Format, json_commands, protobuf_commands};
use orbweb_config::ClientLimits;
use orbweb_protocol::codes::DisconnectCode;
use orbweb_runtime::log::span;
use orbweb_runtime::rate_limit::Rate;

/// After this timeout, a connect or sign-in that still waits for an owner fails. SDKs wait 5 s.
const CONNECT_WAIT_TICKS: u64 = 4 * TICKS_PER_SECOND;

/// The default burst of commands for one connection.
pub const COMMANDS_BURST: u32 = 2 * COMMANDS_PER_SECOND;
/// The default sustained rate of commands for one connection. A person needs 1 per second, a busy game 60.
pub const COMMANDS_PER_SECOND: u32 = ClientLimits::DEFAULT.commands_per_second;

/// The result of processing the commands in a frame.
#[derive(Debug)]
pub(crate) struct Processed {
    /// The number of commands that were counted.
    pub(crate) commands: u64,
    /// Whether the frame has other commands, which are counted at another time.
    pub(crate) has_uncounted: bool,
    /// The bytes of the frame that were consumed. The caller must keep the rest.
    pub(crate) bytes: usize,
}

impl<S> Connection<S> {
    /// Parses commands in the client's format. Returns `None` if the format is JSON and the bytes aren't UTF-8.
    pub(crate) fn commands<'f>(&self, frame: &'f [u8]) -> Option<Commands<'f>> {
        match self.wire.format() {
            Format::Protobuf => Some(protobuf_commands(frame)),
            Format::Json => str::from_utf8(frame).ok().map(json_commands),
        }
    }

    /// Processes the commands in a frame, as many as the limits currently allow.
    pub(crate) fn process_commands(
        &mut self,
        frame: &[u8],
        mut parser: Commands<'_>,
        wheel: &mut TimerWheel<ConnectionKey>,
        context: Context<'_>,
        effects: &mut Effects,
    ) -> Processed {
        let (now, rules, limits) = (wheel.now(), context.rules, &context.rules.client_limits);
        let format = self.wire.format();
        let mut processed = Processed { commands: 0, has_uncounted: false, bytes: frame.len() };
        while effects.close.is_none() && effects.close_with.is_none() {
            if self.session.is_connecting() {
                if !self
                    .buffer_until_connected(frame.get(parser.byte_offset()..).unwrap_or_default())
                {
                    let reason = "too many commands arrived before the connect reply";
                    let _span = span::client(self.session.info.client).entered();
                    rules.refusals.record(Cause::Rate, || reason.to_owned());
                    close_rate_limited(effects, reason.into());
                }
                break;
            }
            let start = parser.byte_offset();
            let Some(command) = parser.next() else { break };
            let command_bytes = frame.get(start..parser.byte_offset()).unwrap_or_default();
            if self.session.hooks.must_wait(command_bytes, format, limits) {
                (processed.has_uncounted, processed.bytes) =
                    (true, self.session.hooks.enqueue(frame, start, parser, format));
                break;
            }
            // A command that is replayed with its hook response has already been counted.
            if self.session.hooks.has_response() {
                processed.has_uncounted = true;
            } else if !self.session.requests.has_capacity(limits)
                || self.session.is_signing_in()
                || !self.is_within_command_rate(now, limits)
            {
                (processed.has_uncounted, processed.bytes) = (true, start);
                break;
            } else {
                processed.commands += 1;
                if let Err(exceeded) = self.count_command(now, limits) {
                    close_rate_limited(effects, exceeded.to_string().into());
                    break;
                }
            }
            if self.session.dialect.is_some() {
                let message = str::from_utf8(command_bytes).unwrap_or_default();
                self.session.handle_dialect_message(message, context, effects);
                continue;
            }
            let bytes = command_bytes.len();
            if !rules.hooks.is_empty() {
                self.session.hooks.set_current_command(command_bytes);
            }
            match command {
                Ok(command) if bytes > limits.message_bytes() => {
                    self.session.handle_oversized(command.id, bytes, context, effects);
                }
                // A Protobuf RPC whose payload isn't JSON fails to parse, but may still be forwarded to a backend.
                Err(error)
                    if bytes > limits.message_bytes()
                        && format == Format::Protobuf
                        && error.id != 0 =>
                {
                    self.session.handle_oversized(error.id, bytes, context, effects);
                }
                Ok(command) => self.session.handle(command, context, effects),
                Err(parse_error) => self.session.handle_malformed(parse_error, context, effects),
            }
        }

        let awaits_owners = self.session.is_connecting() || self.session.is_signing_in();
        if awaits_owners && self.deadlines.connect == 0 {
            self.deadlines =
                Deadlines { connect: now + CONNECT_WAIT_TICKS, close: 0, ..self.deadlines };
            self.arm_timer(wheel, rules);
        }
        processed
    }

    /// Counts a command against the rate limits of the connection, its user and its address. If the connection's bucket
    /// is empty, later commands are delayed longer.
    pub(crate) fn count_command(
        &mut self,
        now: u64,
        limits: &ClientLimits,
    ) -> Result<(), LimitExceeded> {
        self.bucket.take(tick_ns(now), command_rate(limits));
        self.last_command_at = now;
        self.session.quota.count_command()
    }

    /// Whether the connection's rate limit allows another command.
    fn is_within_command_rate(&self, now: u64, limits: &ClientLimits) -> bool {
        self.bucket.delay(tick_ns(now), command_rate(limits)).is_none()
    }

    /// Applies a reloaded command rate.
    pub(crate) fn change_command_rate(&mut self, now: u64, old: &ClientLimits, new: &ClientLimits) {
        self.bucket.change_rate(tick_ns(now), command_rate(old), command_rate(new));
    }

    /// Buffers commands until after the connect reply. Returns false if the buffer is over its limit.
    fn buffer_until_connected(&mut self, commands: &[u8]) -> bool {
        let buffer = self.pre_connect.get_or_insert_default();
        append(&mut buffer.commands, commands, self.wire.format());
        buffer.commands.len() <= DEFERRED_BYTES_MAX
    }

    /// Whether new commands are still accepted. If not, the connection is about to close.
    pub(crate) fn accepts_commands(&self, now: u64) -> bool {
        self.draining.as_ref().is_none_or(|drain| drain.stop_commands_at > now)
    }

    /// Whether there are deferred commands that can be processed now.
    pub(crate) fn can_resume(&self, now: u64, limits: &ClientLimits) -> bool {
        let has_pending = !self.deferred.is_empty() && !self.session.hooks.has_queued();
        let is_ready = has_pending
            && !self.session.is_signing_in()
            && !self.has_too_many_unread_replies()
            && self.session.requests.is_at_most_half_full(limits);
        is_ready && self.is_within_command_rate(now, limits)
    }

    /// Whether the shard must pause reading from the socket: the client must read its replies first, or some of its
    /// commands are still pending.
    pub(crate) fn must_pause(&self, now: u64, limits: &ClientLimits) -> bool {
        if self.has_too_many_unread_replies() || self.closing {
            return self.has_too_many_unread_replies();
        }
        let has_pending = !self.deferred.is_empty()
            || self.blocked_command_bytes() > limits.buffered_command_bytes();
        // If input is discarded, commands arrive through the emulation endpoint.
        let awaits_close = !self.accepts_commands(now);
        (has_pending || awaits_close) && !self.discard_input
            || !self.is_within_command_rate(now, limits)
    }

    /// Whether so many replies are queued that the client must read some before its commands are read.
    pub(crate) fn has_too_many_unread_replies(&self) -> bool {
        self.backlog.reply_bytes() > UNREAD_REPLY_BYTES_MAX
    }

    /// Buffered input in bytes: partial messages, deferred commands, and commands that wait for the connect reply
    /// or for a hook.
    pub(crate) fn buffered_input_bytes(&self) -> usize {
        self.decoder.buffered_bytes() + self.deferred.bytes() + self.blocked_command_bytes()
    }

    /// Bytes of commands that wait for the connect reply or for a backend.
    fn blocked_command_bytes(&self) -> usize {
        let buffered = self.pre_connect.as_ref().map_or(0, |buffered| buffered.commands.capacity());
        buffered + self.session.hooks.bytes()
    }
}

/// Closes the connection of a client that exceeds a rate limit.
fn close_rate_limited(effects: &mut Effects, reason: Cow<'static, str>) {
    (effects.close, effects.close_reason) = (Some(DisconnectCode::TooManyRequests), reason);
}

fn command_rate(limits: &ClientLimits) -> Rate {
    Rate::per_second(limits.commands_per_second).with_burst(limits.commands_burst().into())
}

fn tick_ns(tick: u64) -> u64 {
    tick * (1_000_000_000 / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use orbweb_runtime::rate_limit::TokenBucket;

    use super::*;

    #[test]
    fn a_bucket_refills_up_to_its_burst() {
        let (mut bucket, rate) = (TokenBucket::default(), command_rate(&ClientLimits::DEFAULT));
        let mut taken = |tick| {
            let now = tick_ns(tick);
            let take_one = |_: &u32| {
                bucket.delay(now, rate).is_none().then(|| bucket.take(now, rate)).is_some()
            };
            (0..).take_while(take_one).count()
        };
        assert_eq!(taken(10), COMMANDS_BURST as usize);
        assert_eq!(taken(14), COMMANDS_PER_SECOND as usize);
        assert_eq!(taken(10_000), COMMANDS_BURST as usize);
    }

    #[test]
    fn a_negative_balance_recovers_even_at_the_lowest_rate() {
        let rate = command_rate(&ClientLimits { commands_per_second: 1, ..ClientLimits::DEFAULT });
        let mut bucket = TokenBucket::default();
        for _ in 0..COMMANDS_BURST + 2 {
            bucket.take(0, rate);
        }
        let next = (0..).find(|tick| bucket.delay(tick_ns(*tick), rate).is_none());
        assert_eq!(next, Some(9), "two seconds for the deficit, plus one tick");
    }
}
