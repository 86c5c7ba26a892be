//! Carries out the commands of a client, as many as may be now, and decides when it is held back.
use std::borrow::Cow;

use super::{Connection, ConnectionKey, Due};
use crate::config::Bounds;
use crate::gateway::later::{LATER_BYTES_MAX, append};
use crate::gateway::limits::Over;
use crate::gateway::reads::ANSWER_BYTES_MAX;
use crate::gateway::refusals::Cause;
use crate::gateway::session::{Effects, Scene};
use crate::gateway::wheel::{TICKS_PER_SECOND, Wheel};
use crate::protocol::client::{Commands, Format, binary_commands, commands};
use crate::protocol::codes::Disconnect;

/// After this time, the shard answers a connect command with the subscriptions that are ready. SDKs wait 5 s.
const CONNECT_WAIT_TICKS: u64 = 3 * TICKS_PER_SECOND;

/// Commands that one connection may send at once, unless the configuration says otherwise.
pub const COMMANDS_BURST: u32 = 2 * COMMANDS_PER_SECOND;
/// Commands of one connection a second beyond the burst, unless the configuration says otherwise; a person
/// needs 1, a busy game 60.
pub const COMMANDS_PER_SECOND: u32 = Bounds::DEFAULT.commands_per_second;

/// The commands of a frame that needn't be kept.
#[derive(Debug)]
pub(in crate::gateway) struct CarriedOut {
    /// How many were counted.
    pub(in crate::gateway) commands: u64,
    /// Whether the frame has others, which are counted at another time.
    pub(in crate::gateway) others: bool,
    /// The length of the part of the frame that needn't be kept.
    pub(in crate::gateway) bytes: usize,
}

impl<S> Connection<S> {
    /// The commands in these bytes, in the client's format. `None` = they aren't text, and must be.
    pub(in crate::gateway) fn commands<'f>(&self, frame: &'f [u8]) -> Option<Commands<'f>> {
        match self.wire.format() {
            Format::Protobuf => Some(binary_commands(frame)),
            Format::Json => str::from_utf8(frame).ok().map(commands),
        }
    }

    /// Carries out the commands of a frame, as many as may be now.
    pub(in crate::gateway) fn carry_out(
        &mut self,
        frame: &[u8],
        mut stream: Commands<'_>,
        wheel: &mut Wheel<ConnectionKey>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> CarriedOut {
        let (now, rules, bounds) = (wheel.now(), scene.rules, &scene.rules.bounds);
        let format = self.wire.format();
        let mut done = CarriedOut { commands: 0, others: false, bytes: frame.len() };
        while effects.close.is_none() && effects.close_with.is_none() {
            if self.session.is_connecting() {
                if !self.hold(frame.get(stream.byte_offset()..).unwrap_or_default()) {
                    let why = "too many commands came before the connect reply";
                    rules.refusals.note(Cause::Rate, || why.to_owned());
                    close(effects, why.into());
                }
                break;
            }
            let begun = stream.byte_offset();
            let Some(command) = stream.next() else { break };
            let command_bytes = frame.get(begun..stream.byte_offset()).unwrap_or_default();
            if self.session.inquiries.must_wait(command_bytes, format, bounds) {
                (done.others, done.bytes) =
                    (true, self.session.inquiries.hold(frame, begun, stream, format));
                break;
            }
            // One that comes again with its answer has been counted.
            if self.session.inquiries.has_answer() {
                done.others = true;
            } else if !self.session.requests.has_room(bounds) || !self.bucket.has_any(now, bounds) {
                (done.others, done.bytes) = (true, begun);
                break;
            } else {
                done.commands += 1;
                if let Err(over) = self.count_command(now, bounds) {
                    close(effects, over.to_string().into());
                    break;
                }
            }
            if self.session.dialect.is_some() {
                let message = str::from_utf8(command_bytes).unwrap_or_default();
                self.session.hear(message, scene, effects);
                continue;
            }
            let bytes = command_bytes.len();
            if !rules.hooks.is_empty() {
                self.session.inquiries.note(command_bytes);
            }
            match command {
                Ok(command) if bytes > bounds.message_bytes() => {
                    self.session.handle_long(command.id, bytes, scene, effects);
                }
                Ok(command) => self.session.handle(command, scene, effects),
                Err(unread) => self.session.handle_unread(unread, scene, effects),
            }
        }
        if self.session.is_connecting() && self.due.connect == 0 {
            self.due = Due { connect: now + CONNECT_WAIT_TICKS, end: 0, ..self.due };
            self.arm(wheel, rules);
        }
        done
    }

    /// Counts a command against the limits of the connection, its user and its address. If that of the connection is
    /// used up, later commands wait for longer.
    pub(in crate::gateway) fn count_command(
        &mut self,
        now: u64,
        bounds: &Bounds,
    ) -> Result<(), Over> {
        self.bucket.take(now, bounds);
        self.session.allowance.command()
    }

    /// Keeps commands for after the connect reply; false = there are too many.
    fn hold(&mut self, commands: &[u8]) -> bool {
        let held = self.held.get_or_insert_default();
        append(&mut held.commands, commands, self.wire.format());
        held.commands.len() <= LATER_BYTES_MAX
    }

    /// Whether the client may still begin something. If not, the connection is about to close.
    pub(in crate::gateway) fn may_begin(&self, now: u64) -> bool {
        self.leaving.as_ref().is_none_or(|leaving| leaving.deaf > now)
    }

    /// Whether it is worth while to carry out commands that wait.
    pub(in crate::gateway) fn may_go_on(&mut self, now: u64, bounds: &Bounds) -> bool {
        let waits = !self.later.is_empty() && !self.session.inquiries.holds_any();
        let may = waits && !self.owes_reading() && self.session.requests.has_much_room(bounds);
        may && self.bucket.has_any(now, bounds)
    }

    /// Whether the shard must not read more from the socket: the client has to read its answers first, or others of its
    /// commands wait.
    pub(in crate::gateway) fn must_pause(&mut self, now: u64, bounds: &Bounds) -> bool {
        if self.owes_reading() || self.closing {
            return self.owes_reading();
        }
        let waits = !self.later.is_empty() || self.waiting_bytes() > bounds.held_bytes();
        // Commands of a deaf connection come by post.
        (waits && !self.deaf) || !self.bucket.has_any(now, bounds)
    }

    /// Whether so many answers wait that the client must read some before its commands are read.
    pub(in crate::gateway) fn owes_reading(&self) -> bool {
        self.backlog.answer_bytes() > ANSWER_BYTES_MAX
    }

    /// Bytes that the client has sent and that wait for more, or for an answer about the client.
    pub(in crate::gateway) fn unfinished_bytes(&self) -> usize {
        self.decoder.held() + self.later.bytes() + self.waiting_bytes()
    }

    /// Bytes of commands that wait for the connect reply or for a backend.
    fn waiting_bytes(&self) -> usize {
        let held = self.held.as_ref().map_or(0, |held| held.commands.capacity());
        held + self.session.inquiries.bytes()
    }
}

/// Closes the connection of a client that sends too much.
fn close(effects: &mut Effects, why: Cow<'static, str>) {
    (effects.close, effects.why) = (Some(Disconnect::TooManyRequests), why);
}

/// A token bucket whose time is the shard's ticks.
#[derive(Debug)]
pub(super) struct Bucket {
    /// Commands times ticks a second, so that no part of one is lost. Below 0, the client has sent more than it may, and
    /// waits.
    left: i64,
    filled: u64,
    /// When it last took one.
    pub(super) used: u64,
}

impl Bucket {
    pub(super) fn new(now: u64, bounds: &Bounds) -> Self {
        Self { left: most(bounds), filled: now, used: now }
    }

    /// Takes one, even if none is left.
    fn take(&mut self, now: u64, bounds: &Bounds) {
        self.fill(now, bounds);
        self.left = self.left.saturating_sub_unsigned(TICKS_PER_SECOND);
        self.used = now;
    }

    /// Whether any are left.
    fn has_any(&mut self, now: u64, bounds: &Bounds) -> bool {
        self.fill(now, bounds);
        self.left > 0
    }

    fn fill(&mut self, now: u64, bounds: &Bounds) {
        let gained = (now - self.filled).saturating_mul(bounds.commands_per_second.into());
        let left = self.left.saturating_add_unsigned(gained);
        (self.left, self.filled) = (left.min(most(bounds)), now);
    }
}

/// The content of a full bucket.
fn most(bounds: &Bounds) -> i64 {
    i64::try_from(u64::from(bounds.commands_burst()) * TICKS_PER_SECOND).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_refills_up_to_its_burst() {
        let bounds = &Bounds::DEFAULT;
        let mut bucket = Bucket::new(10, bounds);
        let mut taken = |now| {
            let one =
                |_: &u32| bucket.has_any(now, bounds).then(|| bucket.take(now, bounds)).is_some();
            (0..).take_while(one).count()
        };
        assert_eq!(taken(10), COMMANDS_BURST as usize);
        assert_eq!(taken(14), COMMANDS_PER_SECOND as usize);
        assert_eq!(taken(10_000), COMMANDS_BURST as usize);
    }

    #[test]
    fn a_debt_is_paid_back_at_the_lowest_rate_too() {
        let bounds = &Bounds { commands_per_second: 1, ..Bounds::DEFAULT };
        let mut bucket = Bucket::new(0, bounds);
        (0..COMMANDS_BURST + 2).for_each(|_| bucket.take(0, bounds));
        let next = (0..).find(|now| bucket.has_any(*now, bounds));
        assert_eq!(next, Some(9), "two seconds for what it owes, and a part of the next one");
    }
}
