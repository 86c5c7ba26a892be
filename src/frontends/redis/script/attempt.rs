//! One attempt to run a script: executes its commands and buffers their writes and messages. An attempt has no external
//! effects.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ScriptCaller;
use super::budget::ScriptLimits;
use super::compile::Script;
use super::remote::ScriptEffects;
use crate::cluster_wide::ClusterWideCommand;
use crate::commands::{self, CommandKind, LookupError};
use crate::errors::is_reply_refused;
use crate::resp::Resp;
use crate::values::{ValueCall, ValueOverlay, ValuePlan, parse_database};
use orbweb_client::bus::{Bus, BusError, BusSpace, NAME_BYTES_MAX, PAYLOAD_BYTES_MAX};
use orbweb_client::store::StoreError;
use orbweb_protocol::time::WallClock;
use orbweb_protocol::value::{ClusterLayout, ValueKey};

/// Memory overhead per message, in addition to its name and payload.
const MESSAGE_OVERHEAD_BYTES: usize = 128;

/// A script with the keys and arguments from its client.
#[derive(Clone, Debug)]
pub(super) struct ScriptCall {
    pub(super) script: Arc<Script>,
    pub(super) keys: Vec<ValueKey>,
    pub(super) argv: Vec<Bytes>,
    pub(super) caller: ScriptCaller,
    pub(super) may_write: bool,
    pub(super) layout: Arc<ClusterLayout>,
}

/// A call of `KEYS`, `SCAN` or `DBSIZE` in a script.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Listing {
    pub(super) command: ClusterWideCommand,
    pub(super) database: u8,
    pub(super) args: Vec<Vec<u8>>,
}

/// A message that is published once the script commits.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct BufferedMessage {
    pub(super) space: BusSpace,
    pub(super) name: Bytes,
    pub(super) payload: Bytes,
}

/// The state of one attempt to run a script.
pub(super) struct ScriptAttempt {
    pub(super) call: Arc<ScriptCall>,
    pub(super) values: ValueOverlay,
    /// Whether the script goes on after a missing key, as if it had no value, so that one restart loads many.
    pub(super) speculates: bool,
    pub(super) messages: Vec<BufferedMessage>,
    message_bytes: usize,
    /// Keys that the script needs but that weren't loaded. If there are any, the attempt is discarded.
    pub(super) missing_keys: Vec<ValueKey>,
    /// The replies of the listings that earlier attempts have asked for.
    pub(super) listings: Vec<(Listing, Resp)>,
    /// A listing that the script needs. If there is one, the attempt is discarded.
    pub(super) missing_listing: Option<Listing>,
    /// An unsupported command that the script called.
    pub(super) unknown_command: Option<String>,
    pub(super) limits: ScriptLimits,
    /// The error of a limit that a command has reached. The script can't catch it, because it would end half done.
    pub(super) exceeded: Option<Resp>,
    /// `SELECT` changes it for the script, but not for its client.
    database: u8,
    bus: Bus,
    /// The clock is frozen while a script runs.
    now: Duration,
}

impl ScriptAttempt {
    pub(super) fn new(
        call: Arc<ScriptCall>,
        values: ValueOverlay,
        bus: Bus,
        wall_clock: WallClock,
        limits: ScriptLimits,
    ) -> Self {
        let (messages, missing_keys) = (Vec::new(), Vec::new());
        Self {
            database: call.caller.database,
            call,
            values,
            speculates: false,
            messages,
            message_bytes: 0,
            limits,
            exceeded: None,
            missing_keys,
            listings: Vec::new(),
            missing_listing: None,
            unknown_command: None,
            bus,
            now: wall_clock(),
        }
    }

    /// Approximate size of the attempt's values and messages.
    pub(super) fn size_bytes(&self) -> usize {
        self.values.size_bytes() + self.message_bytes
    }

    /// Whether the script has needed something that wasn't loaded.
    pub(super) fn must_restart(&self) -> bool {
        !self.missing_keys.is_empty() || self.missing_listing.is_some()
    }

    /// What remains to be done after the commit. Only a client that watches keys needs the list of written ones.
    pub(super) fn take_effects(&mut self, reply: Resp, lists_written: bool) -> ScriptEffects {
        ScriptEffects {
            reply,
            messages: std::mem::take(&mut self.messages),
            unknown_command: self.unknown_command.take(),
            written: self.values.written().take_while(|_| lists_written).cloned().collect(),
        }
    }

    /// Executes a command of the script. It must have at least its name.
    pub(super) fn execute(&mut self, args: &[&[u8]]) -> Resp {
        let reply = self.execute_command(args);
        let is_too_large = self.size_bytes().max(reply.encoded_size()) > self.limits.memory_bytes
            || self.values.check_size().is_err()
            || matches!(&reply, Resp::Error(_))
                && (reply == StoreError::TooLarge.into() || is_reply_refused(&reply));
        if is_too_large {
            self.exceeded = Some(self.limits.memory_error());
            return Resp::Nil;
        }
        reply
    }

    fn execute_command(&mut self, args: &[&[u8]]) -> Resp {
        let command = match commands::lookup(args) {
            Ok(command) => command,
            Err(LookupError::Unknown(name)) => {
                self.unknown_command.get_or_insert(name);
                return Resp::error("ERR Unknown Redis command called from script");
            }
            Err(_) => {
                return Resp::error("ERR Wrong number of args calling Redis command from script");
            }
        };
        let (database, rights) = (self.database, self.call.caller.rights);
        if let Err(error) = command.check_rights(rights, args) {
            return error;
        }
        match command.kind {
            CommandKind::Write(_) | CommandKind::Publish(_) if !self.call.may_write => {
                Resp::error("ERR Write commands are not allowed from read-only scripts.")
            }
            CommandKind::Read(plan) | CommandKind::Write(plan) => {
                let now_ms = i64::try_from(self.now.as_millis()).unwrap_or(i64::MAX);
                let plan =
                    plan(&ValueCall { args, database, now_ms, layout: &self.call.layout.current });
                plan.map_or_else(|error| error, |plan| self.run(&plan))
            }
            CommandKind::Publish(space) => self.publish(space, args[1], args[2]),
            CommandKind::ClusterWide(
                command @ (ClusterWideCommand::Keys
                | ClusterWideCommand::Scan
                | ClusterWideCommand::DbSize),
            ) => {
                if let Some(reply) = command.run_on(&mut self.values, database, args) {
                    return reply;
                }
                let listing = Listing {
                    command,
                    database,
                    args: args.iter().map(|it| it.to_vec()).collect(),
                };
                let reply = self.listings.iter().find(|it| it.0 == listing).map(|it| it.1.clone());
                self.missing_listing =
                    self.missing_listing.take().or(reply.is_none().then_some(listing));
                self.speculates &= reply.is_some();
                reply.unwrap_or(Resp::Nil)
            }
            _ => self.execute_keyless(command.name, &args[1..]),
        }
    }

    fn run(&mut self, plan: &ValuePlan) -> Resp {
        let had_missing_keys = !self.missing_keys.is_empty();
        self.missing_keys.extend(plan.keys().filter(|key| !self.values.try_load(key)).cloned());
        if !had_missing_keys && !self.missing_keys.is_empty() {
            // After `SELECT`, the declared names are other keys. One restart loads them all.
            let layout = &self.call.layout.current;
            let declared =
                self.call.keys.iter().flat_map(|key| layout.key(self.database, key.name()));
            self.missing_keys.extend(declared.filter(|key| self.values.is_missing(key)));
        }
        plan.run_on(&mut self.values)
    }

    /// The returned count excludes pattern subscribers, because patterns are matched only when the message is actually
    /// published.
    fn publish(&mut self, space: BusSpace, name: &[u8], payload: &[u8]) -> Resp {
        if name.len() > NAME_BYTES_MAX {
            return BusError::NameTooLong(name.len()).into();
        } else if payload.len() > PAYLOAD_BYTES_MAX {
            return BusError::PayloadTooLarge(payload.len()).into();
        }
        self.message_bytes += name.len() + payload.len() + MESSAGE_OVERHEAD_BYTES;
        let (name, payload) = (Bytes::copy_from_slice(name), Bytes::copy_from_slice(payload));
        let subscribers = self.bus.subscriber_count(space, &name);
        self.messages.push(BufferedMessage { space, name, payload });
        Resp::count(subscribers)
    }

    fn execute_keyless(&mut self, name: &str, arguments: &[&[u8]]) -> Resp {
        let number = |number: u64| Resp::Bulk(number.to_string().into());
        match (name, arguments) {
            ("ping", []) => Resp::status("PONG"),
            ("ping" | "echo", [text]) => Resp::Bulk(Bytes::copy_from_slice(text)),
            ("select", [index]) => match parse_database(index) {
                Ok(database) => {
                    self.database = database;
                    Resp::OK
                }
                Err(error) => error,
            },
            ("time", _) => Resp::Array(vec![
                number(self.now.as_secs()),
                number(self.now.subsec_micros().into()),
            ]),
            _ => Resp::error("ERR This Redis command is not allowed from script"),
        }
    }
}
