//! One run of a script: the commands that it calls, and what they would change. Nothing leaves it.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::ScriptCaller;
use super::texts::ScriptText;
use crate::bus::{Bus, BusError, BusSpace, NAME_BYTES_MAX, PAYLOAD_BYTES_MAX};
use crate::memory::Meter;
use crate::protocol::time::WallClock;
use crate::protocol::value::ValueKey;
use crate::redis::commands::{self, CommandKind, NoCommand};
use crate::redis::errors::{ANSWER_BYTES_MAX, long_answer};
use crate::redis::resp::Resp;
use crate::redis::values::{ValueCall, ValueOverlay, ValuePlan};

/// Bytes of the values and messages of one script, which wait until it has ended. Each write counts.
const HELD_BYTES_MAX: usize = 32 << 20;
/// Bytes counted for each message beside its name and payload.
const MESSAGE_BYTES: usize = 128;

/// A script with all that its client has given it.
pub(super) struct ScriptCall {
    pub(super) text: Arc<ScriptText>,
    pub(super) keys: Vec<ValueKey>,
    pub(super) arguments: Vec<Bytes>,
    pub(super) caller: ScriptCaller,
    pub(super) may_write: bool,
}

/// A message that a script has published.
pub(super) struct HeldMessage {
    pub(super) space: BusSpace,
    pub(super) name: Bytes,
    pub(super) payload: Bytes,
}

/// See the module.
pub(super) struct ScriptTrial {
    pub(super) call: Arc<ScriptCall>,
    pub(super) values: ValueOverlay,
    pub(super) messages: Vec<HeldMessage>,
    held_bytes: usize,
    /// Counts its bytes while its changes are made and its messages go out.
    pub(super) meter: Option<Meter>,
    /// Keys that it needs, and that weren't read. If there are any, the run is worthless.
    pub(super) lacking: Vec<ValueKey>,
    /// A command that it has called, and that isn't served.
    pub(super) unknown: Option<String>,
    /// CPU time after which it is stopped.
    pub(super) processor_time_max: Duration,
    bus: Bus,
    /// Time stands still while a script runs.
    now: Duration,
}

impl ScriptTrial {
    pub(super) fn new(
        call: Arc<ScriptCall>,
        values: ValueOverlay,
        bus: Bus,
        wall: WallClock,
    ) -> Self {
        let (messages, lacking) = (Vec::new(), Vec::new());
        Self {
            call,
            values,
            messages,
            held_bytes: 0,
            meter: None,
            processor_time_max: super::budget::PROCESSOR_TIME_MAX,
            lacking,
            unknown: None,
            bus,
            now: wall(),
        }
    }

    /// Roughly the bytes of its values and messages.
    pub(super) fn bytes(&self) -> usize {
        let bytes = |it: &HeldMessage| it.name.len() + it.payload.len() + MESSAGE_BYTES;
        self.values.bytes() + self.messages.iter().map(bytes).sum::<usize>()
    }

    /// Carries out a command of the script. There is at least one word.
    pub(super) fn command(&mut self, words: &[&[u8]]) -> Resp {
        let command = match commands::find(words) {
            Ok(command) => command,
            Err(NoCommand::Unknown(name)) => {
                self.unknown.get_or_insert(name);
                return Resp::error("ERR Unknown Redis command called from script");
            }
            Err(_) => {
                return Resp::error("ERR Wrong number of args calling Redis command from script");
            }
        };
        let ScriptCaller { database, rights } = self.call.caller;
        if !command.allows(rights) {
            let name = command.name;
            return Resp::error(format!(
                "NOPERM this key has no right to run the '{name}' command"
            ));
        }
        match command.kind {
            CommandKind::Write(_) | CommandKind::Publish(_) if !self.call.may_write => {
                Resp::error("ERR Write commands are not allowed from read-only scripts.")
            }
            CommandKind::Write(_) | CommandKind::Publish(_) if self.held_bytes > HELD_BYTES_MAX => {
                Resp::error(format!("ERR a script may write and publish {HELD_BYTES_MAX} bytes"))
            }
            CommandKind::Read(plan) | CommandKind::Write(plan) => {
                let now_ms = i64::try_from(self.now.as_millis()).unwrap_or(i64::MAX);
                let writes = matches!(command.kind, CommandKind::Write(_));
                let plan = plan(&ValueCall { words, database, now_ms });
                plan.map_or_else(|refusal| refusal, |plan| self.run(&plan, writes))
            }
            CommandKind::Publish(space) => self.publish(space, words[1], words[2]),
            _ => self.without_keys(command.name, &words[1..]),
        }
    }

    fn run(&mut self, plan: &ValuePlan, writes: bool) -> Resp {
        self.lacking.extend(plan.keys().filter(|key| self.values.lacks(key)).cloned());
        if !self.lacking.is_empty() {
            return Resp::Nil;
        }
        let reply = plan.run_on(&mut self.values);
        let written = plan.keys().filter(|_| writes).filter_map(|key| self.values.value(key));
        self.held_bytes += written.map(|value| value.bytes.len()).sum::<usize>();
        // Lua would copy all of it in one instruction.
        if reply.bytes() > ANSWER_BYTES_MAX { long_answer() } else { reply }
    }

    /// The count leaves out subscribers of patterns: only a message that goes out is compared with them.
    fn publish(&mut self, space: BusSpace, name: &[u8], payload: &[u8]) -> Resp {
        if name.len() > NAME_BYTES_MAX {
            return BusError::LongName(name.len()).into();
        } else if payload.len() > PAYLOAD_BYTES_MAX {
            return BusError::LongPayload(payload.len()).into();
        }
        self.held_bytes += name.len() + payload.len() + MESSAGE_BYTES;
        let (name, payload) = (Bytes::copy_from_slice(name), Bytes::copy_from_slice(payload));
        let subscribers = self.bus.subscribers(space, &name);
        self.messages.push(HeldMessage { space, name, payload });
        Resp::count(subscribers)
    }

    fn without_keys(&self, name: &str, arguments: &[&[u8]]) -> Resp {
        let number = |number: u64| Resp::Bulk(number.to_string().into());
        match (name, arguments) {
            ("ping", []) => Resp::status("PONG"),
            ("ping" | "echo", [text]) => Resp::Bulk(Bytes::copy_from_slice(text)),
            ("time", _) => Resp::Array(vec![
                number(self.now.as_secs()),
                number(self.now.subsec_micros().into()),
            ]),
            _ => Resp::error("ERR This Redis command is not allowed from script"),
        }
    }
}
