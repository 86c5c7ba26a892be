//! Puts the commands on values into the pipeline of a connection, and runs those that no batch can.
use std::pin::pin;
use std::sync::Arc;

use super::{RedisSession, transaction};
use crate::blocking::BlockedCommand;
use crate::commands::{CommandKind, RedisCommand};
use crate::errors::{NOAUTH, is_layout_changed};
use crate::pipeline::{Command, Settled};
use crate::resp::Resp;
use crate::script::{ScriptCaller, ScriptOutcome};
use crate::values::{
    CHUNK_KEYS, ValuePlan, WatchedKeys, plan_in_steps, read_large, reserve_for_keys, run_alone,
    take_members,
};
use orbweb_ports::{ConnectionError, SocketEvent};
use orbweb_protocol::value::{ClusterLayout, ValueEdit, ValueStep};
use orbweb_runtime::memory::MemoryCategory;

/// How a command ends.
pub(crate) enum Completion {
    Reply(Resp),
    /// It waits for members. Later requests wait for its reply.
    Blocked(Box<BlockedCommand>),
}

impl RedisSession {
    /// Whether a command on values must wait until the earlier ones have their replies.
    pub(super) fn must_wait_for_pipeline(&self, command: &RedisCommand, args: &[&[u8]]) -> bool {
        let can_join = || {
            self.pipeline.has_room()
                && self.has_current_layout()
                && command.key_count(args.len()) <= CHUNK_KEYS
        };
        !self.pipeline.is_idle() && !can_join()
    }

    /// Starts a key-value command or a script. Returns `None` if the pipeline has it.
    pub(super) async fn start(
        &mut self,
        command: &RedisCommand,
        args: &[&[u8]],
    ) -> Result<Option<Completion>, Resp> {
        if !self.has_current_layout() {
            Box::pin(self.update_layout()).await?;
        }

        let keys = command.key_count(args.len());
        if keys > CHUNK_KEYS {
            let _memory = reserve_for_keys(&self.service.context.memory, keys)?;
            let plan = Box::pin(plan_in_steps(command, &self.value_call(args))).await?;
            return Box::pin(self.run_plan(plan)).await.map(Some);
        }

        match self.prepare(command, args).await? {
            Command::Plan(plan) if let Some(reply) = self.read_at_once(&plan) => {
                return Ok(Some(Completion::Reply(reply)));
            }
            Command::Plan(plan) | Command::Pop(plan, _)
                if self.has_blocked && Box::pin(self.finds_nothing(&plan)).await =>
            {
                return Ok(Some(self.block(plan)));
            }
            command => self.push(command),
        }
        Ok(None)
    }

    /// Answers a small read of a key that this node owns, unless earlier commands have yet to run.
    fn read_at_once(&self, plan: &ValuePlan) -> Option<Resp> {
        let ValuePlan::Steps(steps, reply_kind) = plan else { return None };
        let [step] = &steps[..] else { return None };
        let is_large = matches!(&step.edit, ValueEdit::Collection(op) if op.is_large());
        if step.writes() || is_large || !self.pipeline.is_empty() {
            return None;
        }

        let outcome = self.service.context.store.read_step_locally(step)?;
        outcome.rest().is_none().then(|| reply_kind.build(std::iter::once(outcome)))
    }

    /// Parses a key-value command or a script. Call [`Self::update_layout`] first.
    pub(super) async fn prepare(
        &self,
        command: &RedisCommand,
        args: &[&[u8]],
    ) -> Result<Command, Resp> {
        if let CommandKind::Read(planner) | CommandKind::Write(planner) = command.kind {
            return ValuePlan::new(planner, &self.value_call(args)).map(Command::from);
        }

        let caller = ScriptCaller { database: self.database, rights: self.rights.ok_or(NOAUTH)? };
        let layout = known(self.layout.as_ref()).clone();
        Box::pin(self.service.scripts.prepare(args, caller, layout)).await.map(Command::Script)
    }

    pub(super) fn push(&mut self, command: Command) {
        self.pipeline.push(command, known(self.layout.as_ref()), &self.service);
    }

    /// Whether a blocking pop can wait at once. One that finds nothing is still a write, and a read is cheaper.
    async fn finds_nothing(&mut self, plan: &ValuePlan) -> bool {
        let Some(pop) = plan.pop().filter(|pop| pop.timeout.is_some()) else { return false };
        self.has_blocked =
            self.pipeline.is_idle() && pop.lacks_sources(&self.service.context.store).await;
        self.has_blocked
    }

    /// Runs the next commands of the pipeline. If the connection's input ends meanwhile, returns why, and withdraws
    /// them unless the client still waits.
    pub(crate) async fn run_round(
        &mut self,
        end_of_input: impl Future<Output = Result<SocketEvent, ConnectionError>>,
    ) -> Option<Result<SocketEvent, ConnectionError>> {
        let (unknown_commands, end) = {
            let mut round = pin!(self.pipeline.run_round(&self.service, &self.withdrawal));
            tokio::select! {
                biased;
                names = &mut round => (names, None),
                end = end_of_input => {
                    if !matches!(end, Ok(SocketEvent::Closing)) {
                        Box::pin(self.service.context.store.withdraw(&self.withdrawal)).await;
                        self.entry.count_refusal("left");
                    }
                    // A script that has started must still publish its messages.
                    (round.await, Some(end))
                }
            }
        };

        self.withdrawal.clear();
        for name in unknown_commands {
            self.record_unknown_command(&name);
        }
        end
    }

    /// Does what the pipeline has left of a command.
    pub(crate) async fn complete(&mut self, settled: Settled) -> Completion {
        match settled {
            Settled::Reply(reply) => Completion::Reply(reply),
            Settled::Blocked(Command::Plan(plan) | Command::Pop(plan, _)) => self.block(plan),
            Settled::Blocked(command) | Settled::Alone(command) => {
                Box::pin(self.run_alone(command)).await
            }
        }
    }

    async fn run_alone(&mut self, command: Command) -> Completion {
        match command {
            Command::Plan(plan) | Command::Pop(plan, _) => {
                self.run_plan(plan).await.unwrap_or_else(Completion::Reply)
            }
            Command::Script(script) => {
                let outcome =
                    self.service.scripts.run_prepared(script, &mut WatchedKeys::new()).await;
                let reply = self.reply_of_script(outcome.unwrap_or_else(ScriptOutcome::from));
                Completion::Reply(reply.unwrap_or(Resp::Nil))
            }
            Command::Transaction(_, queued) => {
                Completion::Reply(transaction::exec(self, *queued).await)
            }
        }
    }

    /// Runs a plan, and places its keys again if the layout has changed.
    async fn run_plan(&mut self, mut plan: ValuePlan) -> Result<Completion, Resp> {
        loop {
            let error = match self.try_plan(&mut plan).await.unwrap_or_else(Some) {
                None => return Ok(self.block(plan)),
                Some(error) if is_layout_changed(&error) => error,
                Some(reply) => return Ok(Completion::Reply(reply)),
            };

            let had_current_layout = self.has_current_layout();
            let layout = self.update_layout().await?;
            if had_current_layout && plan.keys().all(|key| layout.current.has_placed(key)) {
                return Err(error);
            }
            plan = plan.placed_by(&layout.current).ok_or(error)?;
        }
    }

    /// Returns `None` if the command must block.
    async fn try_plan(&self, plan: &mut ValuePlan) -> Result<Option<Resp>, Resp> {
        let context = &self.service.context;
        let memory = context.memory.tracker(MemoryCategory::Ports);

        let (found, nothing) = if let Some(read) = plan.stream_read_mut() {
            (read.run(context, None).await?, Resp::NilArray)
        } else if let Some(pop) = plan.pop() {
            (
                take_members(&context.store, &context.memory, plan, &pop, &pop.sources).await,
                pop.nothing(),
            )
        } else if let ValuePlan::Steps(steps, reply_kind) = plan
            && let [ValueStep { key, edit: ValueEdit::Collection(op), .. }] = &steps[..]
            && !op.writes()
            && !op.is_large()
        {
            return read_large(context, key, op, reply_kind, self.version).await.map(Some);
        } else {
            return Ok(Some(run_alone(&context.store, plan, memory).await));
        };
        Ok(if plan.may_block() { found } else { found.or(Some(nothing)) })
    }

    fn block(&mut self, plan: ValuePlan) -> Completion {
        self.has_blocked |= plan.pop().is_some();
        Completion::Blocked(BlockedCommand::new(self.service.clone(), plan).into())
    }
}

fn known(layout: Option<&(Arc<ClusterLayout>, u64)>) -> &Arc<ClusterLayout> {
    &layout.expect("the session has read the layout").0
}
