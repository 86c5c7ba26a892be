//! What one client has chosen and may do, and what becomes of each of its commands.
use std::sync::Arc;

use bytes::BytesMut;

use super::RedisDoor;
use super::client::ClientNames;
use super::commands::{self, CommandKind, NoCommand, RedisCommand};
use super::errors::NO_LOGIN;
use super::pipeline::RedisPipeline;
use super::pubsub::RedisSubscriptions;
use super::refusals::RefusalPace;
use super::resp::{Resp, RespLimits, RespVersion};
use super::script::{ScriptAnswer, ScriptCaller};
use super::transaction::{self, RedisTransaction};
use super::values::{ValueCall, ValuePlan, WatchedKeys, run_plans};
use crate::bus::BusSpace;
use crate::ports::{PortRights, PortSeat, WireError};

/// The size of a request. It has room for several of the largest values.
const REQUEST_LIMITS: RespLimits = RespLimits { words_max: 1 << 20, bytes_max: 64 << 20 };
/// The same before the client has logged in.
const STRANGER_LIMITS: RespLimits = RespLimits { words_max: 16, bytes_max: 16 << 10 };

/// See the module.
#[derive(Debug)]
pub struct RedisSession {
    pub(super) door: Arc<RedisDoor>,
    pub(super) seat: PortSeat,
    pub(super) version: RespVersion,
    pub(super) database: u8,
    /// `None` until the client has logged in.
    pub(super) rights: Option<PortRights>,
    pub(super) names: ClientNames,
    pub(super) pipeline: RedisPipeline,
    pub(super) transaction: RedisTransaction,
    pub(super) subscriptions: RedisSubscriptions,
    pub(super) pace: RefusalPace,
    pub(super) has_quit: bool,
    /// Commands that the seat wasn't told of yet.
    unreported: u64,
}

/// What has become of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RequestFate {
    /// It is answered, or under way.
    Taken,
    /// It must come again when the earlier ones are done.
    AfterRun,
    /// It must come again when the bus has room.
    AfterRoom,
}

/// Why a request doesn't run.
enum CommandBar {
    NoCommand(NoCommand),
    NoLogin,
    NoRight(&'static RedisCommand),
    /// In RESP2, a subscriber couldn't tell the answer from a message.
    Subscribed(&'static RedisCommand),
}

impl RedisSession {
    pub(super) fn new(door: Arc<RedisDoor>, seat: PortSeat) -> Self {
        Self {
            version: RespVersion::Two,
            database: 0,
            rights: (!seat.needs_password()).then_some(PortRights::ALL),
            names: ClientNames::default(),
            pipeline: RedisPipeline::default(),
            transaction: RedisTransaction::default(),
            subscriptions: RedisSubscriptions::default(),
            pace: RefusalPace::default(),
            has_quit: false,
            unreported: 0,
            door,
            seat,
        }
    }

    pub(super) fn limits(&self) -> RespLimits {
        if self.rights.is_some() { REQUEST_LIMITS } else { STRANGER_LIMITS }
    }

    pub(super) fn report_commands(&mut self) {
        if self.unreported > 0 {
            self.seat.count_commands(std::mem::take(&mut self.unreported));
        }
    }

    /// Whether it is a subscriber that speaks RESP2.
    pub(super) fn only_listens(&self) -> bool {
        self.version == RespVersion::Two && self.subscriptions.subscriber().is_some()
    }

    /// Takes a request, and appends its answer to `out` unless that comes out of the pipeline.
    pub(super) async fn take(
        &mut self,
        words: &[&[u8]],
        out: &mut BytesMut,
    ) -> Result<RequestFate, WireError> {
        let command = match self.admit(words) {
            Ok(command) => command,
            Err(_) if !self.pipeline.is_idle() => return Ok(RequestFate::AfterRun),
            Err(bar) => {
                self.refuse(bar, words)?.write(self.version, out);
                return Ok(RequestFate::Taken);
            }
        };
        let fate = self.run(command, words, out).await;
        if fate == RequestFate::Taken {
            self.unreported += 1;
            self.door.counts.count(command);
        }
        Ok(fate)
    }

    fn admit(&self, words: &[&[u8]]) -> Result<&'static RedisCommand, CommandBar> {
        let command = commands::find(words).map_err(CommandBar::NoCommand)?;
        match (self.rights, command.kind) {
            (None, CommandKind::Greeting(_)) => Ok(command),
            (None, _) => Err(CommandBar::NoLogin),
            (Some(rights), _) if !command.allows(rights) => Err(CommandBar::NoRight(command)),
            (_, CommandKind::Subscribe(_) | CommandKind::Unsubscribe(_)) => Ok(command),
            _ if self.only_listens() && !matches!(command.name, "ping" | "quit" | "reset") => {
                Err(CommandBar::Subscribed(command))
            }
            _ => Ok(command),
        }
    }

    async fn run(
        &mut self,
        command: &'static RedisCommand,
        words: &[&[u8]],
        out: &mut BytesMut,
    ) -> RequestFate {
        let (parts, is_idle) = (&self.door.parts, self.pipeline.is_idle());
        let taken_if = |taken| if taken { RequestFate::Taken } else { RequestFate::AfterRun };
        let answer = match command.kind {
            _ if self.transaction.queues(command) => {
                self.transaction.queue(command, words, &parts.memory)
            }
            CommandKind::Read(plan) | CommandKind::Write(plan) => match plan(&self.call(words)) {
                Ok(ValuePlan::Steps(mut steps, shape)) if steps.len() == 1 => {
                    return taken_if(self.pipeline.start(&parts.store, steps.remove(0), shape));
                }
                _ if !is_idle => return RequestFate::AfterRun,
                Ok(plan) => Box::pin(self.run_plan(plan)).await,
                Err(error) => error,
            },
            CommandKind::Subscribe(family) if self.pipeline.start_subscribing() => {
                self.subscriptions.begin(&parts.bus, family, &words[1..], self.version, out);
                return RequestFate::Taken;
            }
            CommandKind::Unsubscribe(family) if self.pipeline.start_subscribing() => {
                self.subscriptions.end(family, &words[1..], self.version, out);
                return RequestFate::Taken;
            }
            _ if !is_idle => return RequestFate::AfterRun,
            CommandKind::Publish(_) if !parts.bus.has_room() => return RequestFate::AfterRoom,
            CommandKind::Publish(space) => self.publish(space, words),
            CommandKind::Transaction(verb) => Box::pin(transaction::obey(self, verb, words)).await,
            _ => Box::pin(self.answer(command, words)).await,
        };
        answer.write(self.version, out);
        RequestFate::Taken
    }

    /// Runs a command that has no plan and one answer, in a transaction or outside of one.
    pub(super) async fn answer(&mut self, command: &RedisCommand, words: &[&[u8]]) -> Resp {
        let answer = match command.kind {
            CommandKind::Local(answer) | CommandKind::Greeting(answer) => answer(self, words),
            CommandKind::Survey(survey) => {
                survey.answer(&self.door.parts, self.database, words).await
            }
            CommandKind::Publish(space) => {
                self.door.parts.bus.room().await;
                Ok(self.publish(space, words))
            }
            CommandKind::Script => {
                Ok(self.run_script(words, &mut WatchedKeys::new()).await.unwrap_or(Resp::Nil))
            }
            _ => Err(transaction::NOT_INSIDE),
        };
        answer.unwrap_or_else(|error| error)
    }

    pub(super) fn call<'a>(&self, words: &'a [&'a [u8]]) -> ValueCall<'a> {
        let now_ms = (self.door.parts.wall)().as_millis().try_into().unwrap_or(i64::MAX);
        ValueCall { words, database: self.database, now_ms }
    }

    async fn run_plan(&self, plan: ValuePlan) -> Resp {
        match run_plans(&self.door.parts.store, &[plan], &[]).await {
            Ok(ran) => ran.and_then(|mut ran| ran.answers.pop()).unwrap_or(Resp::Nil),
            Err(error) => error,
        }
    }

    /// The reply; `None` if the script has used a watched key that has changed.
    pub(super) async fn run_script(
        &mut self,
        words: &[&[u8]],
        watched: &mut WatchedKeys,
    ) -> Option<Resp> {
        let Some(rights) = self.rights else { return Some(NO_LOGIN) };
        let caller = ScriptCaller { database: self.database, rights };
        let ScriptAnswer { reply, unknown } = self.door.scripts.run(words, caller, watched).await;
        if let Some(name) = unknown {
            self.note_unknown(&name);
        }
        reply
    }

    fn publish(&self, space: BusSpace, words: &[&[u8]]) -> Resp {
        self.door.parts.bus.publish(space, words[1], words[2]).map_or_else(Resp::from, Resp::count)
    }

    fn refuse(&mut self, bar: CommandBar, words: &[&[u8]]) -> Result<Resp, WireError> {
        self.transaction.spoil();
        Ok(match bar {
            // A web page can have a browser send this to a port on loopback, with commands in the body.
            CommandBar::NoCommand(NoCommand::Unknown(name))
                if name == "post" || name == "host:" =>
            {
                let detail = "it speaks HTTP, and this port is for clients of Redis".to_owned();
                return Err(WireError::Refused { reason: "http", detail });
            }
            CommandBar::NoCommand(fault) => match &fault {
                NoCommand::Arity(command) if command.name == "exec" => {
                    self.transaction.abort_for_arity()
                }
                NoCommand::Arity(_) => fault.reply(words),
                NoCommand::Unknown(name) => {
                    self.note_unknown(name);
                    fault.reply(words)
                }
            },
            CommandBar::NoLogin => self.refusal("no_login", NO_LOGIN),
            CommandBar::NoRight(RedisCommand { name, .. }) => {
                let text = format!("NOPERM this API key has no right to run the '{name}' command");
                self.refusal("no_right", Resp::error(text))
            }
            CommandBar::Subscribed(RedisCommand { name, .. }) => Resp::error(format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
                 are allowed in this context"
            )),
        })
    }

    /// Answers a request that the reader has skipped.
    pub(super) fn refuse_large(&mut self, out: &mut BytesMut) -> RequestFate {
        if !self.pipeline.is_idle() {
            return RequestFate::AfterRun;
        }
        self.transaction.spoil();
        let RespLimits { words_max, bytes_max } = REQUEST_LIMITS;
        let text =
            format!("ERR a request may have at most {words_max} words and {bytes_max} bytes");
        let error = match self.rights {
            Some(_) => self.refusal("too_large", Resp::error(text)),
            None => self.refusal("no_login", NO_LOGIN),
        };
        error.write(self.version, out);
        RequestFate::Taken
    }

    fn refusal(&mut self, reason: &'static str, error: Resp) -> Resp {
        self.seat.count_refusal(reason);
        self.pace.count();
        error
    }

    fn note_unknown(&mut self, name: &str) {
        self.seat.count_refusal("unknown_command");
        self.pace.count();
        // Strangers neither fill the log nor use up the labels.
        if self.rights.is_some() {
            self.door.unknown.note(name, &self.seat);
        }
    }
}
