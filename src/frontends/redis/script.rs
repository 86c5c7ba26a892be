//! Lua scripting: `EVAL` and related commands. A script on one slot runs on the node of the slot's owner, once. Any other
//! script runs on its client's node, with optimistic concurrency control: its writes are committed only if the values
//! that it read are unchanged. Otherwise it runs again. The messages of a script are published after its commit.
//!
//! - `remote.rs`: scripts on the owner's node.
//! - `prepared.rs`: a script with its arguments.
//! - `compile.rs`: turns a source into a script.
//! - `registry.rs`: finds scripts, in this node's cache (`cache.rs`) or in the cluster (`shared.rs`).
//! - `contention.rs`: serializes scripts on the same key, to reduce conflicts.
//! - `attempt.rs`: one attempt to run a script, and the commands that it calls.
//! - `sandbox.rs` with `budget.rs`, `pattern.rs`, `json.rs` and `library.rs`: the Lua environment and its limits.
//!   `threads.rs` has the threads that it runs on.
//! - `convert.rs`: converts between replies and Lua values.
mod attempt;
mod budget;
mod cache;
mod compile;
mod contention;
mod convert;
mod json;
mod kill;
mod library;
mod pattern;
mod prepared;
mod registry;
mod remote;
mod sandbox;
mod shared;
#[cfg(test)]
mod tests;
mod threads;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::errors::OOM;
use super::errors::is_layout_changed;
use super::remote::{BUSY_TIMEOUT, JobBatcher, RemoteReply, Work, key_of_whole, run_at_owner};
use super::resp::{Resp, parse_integer};
use super::values::{PlanPart, ValueOverlay, WatchedKeys, is_one_slot, watched_in_same_slots};
use attempt::{ScriptAttempt, ScriptCall};
pub(crate) use budget::ScriptLimits;
pub use compile::SCRIPT_BYTES_MAX;
use compile::{DeclaredAccess, Script, ScriptHash};
use contention::{KeyPermit, KeyQueues};
pub use kill::kill_long_scripts;
use orbweb_client::bus::Bus;
use orbweb_client::store::{Store, StoreError};
use orbweb_ports::PortRights;
use orbweb_protocol::time::WallClock;
use orbweb_protocol::value::{ClusterLayout, ValueGuard, ValueKey};
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory, MemoryTracker};
pub(crate) use prepared::PreparedScript;
use registry::ScriptRegistry;
pub(crate) use remote::{CompiledScripts, RemoteCall, ScriptEffects};
use shared::Retention;
use threads::LuaThreads;

/// How long a script is retried. It is longer than the failover of a slot.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// A script that holds at most this many bytes always runs, without memory accounting, because it may release a lock.
const UNTRACKED_BYTES_MAX: usize = 16 << 10;
const NOSCRIPT: Resp = Resp::static_error("NOSCRIPT No matching script. Please use EVAL.");

/// The client that sends a script.
#[derive(Clone, Copy, Debug)]
pub struct ScriptCaller {
    /// The client's selected database.
    pub database: u8,
    /// The client's rights, which apply to each command that the script calls.
    pub rights: PortRights,
}

/// The outcome of a scripting command.
pub struct ScriptOutcome {
    /// The reply to the client; `None` if the script was discarded because it used a watched key that has changed.
    pub reply: Option<Resp>,
    /// The name of an unsupported command that the script called.
    pub unknown_command: Option<String>,
}

/// Runs the scripts of a node's clients.
#[derive(Debug)]
pub struct Scripts {
    store: Store,
    bus: Bus,
    wall_clock: WallClock,
    memory: MemoryBudget,
    registry: ScriptRegistry,
    queues: KeyQueues,
    pub(crate) batcher: Arc<JobBatcher>,
    threads: LuaThreads,
    limits: ScriptLimits,
}

impl Scripts {
    /// Creates a runner for scripts that operate on `store` and publish to `bus`.
    pub fn new(store: Store, bus: Bus, wall_clock: WallClock, memory: MemoryBudget) -> Self {
        let (queues, threads) = (KeyQueues::new(store.clone()), LuaThreads::default());
        let registry = ScriptRegistry::new(store.clone(), threads.clone());
        let limits = ScriptLimits::for_node(&memory);
        Self {
            store,
            bus,
            wall_clock,
            memory,
            registry,
            queues,
            batcher: Arc::default(),
            threads,
            limits,
        }
    }

    /// The number of compiled scripts on this node, and their size in bytes.
    pub fn cache_usage(&self) -> (usize, usize) {
        self.registry.cache_usage()
    }

    /// Executes `EVAL`, `EVALSHA`, their `_RO` variants, or `SCRIPT`. The caller has checked the arity. Keys that the
    /// script writes are removed from `watched`.
    pub async fn run(
        &self,
        args: &[&[u8]],
        caller: ScriptCaller,
        watched: &mut WatchedKeys,
    ) -> ScriptOutcome {
        let name = args[0].to_ascii_lowercase();
        let outcome = match &name[..] {
            b"script" => self.script_command(&args[1..], caller).await.map(ScriptOutcome::from),
            _ => self.evaluate(args, caller, watched).await,
        };
        outcome.unwrap_or_else(ScriptOutcome::from)
    }

    async fn script_command(&self, args: &[&[u8]], caller: ScriptCaller) -> Result<Resp, Resp> {
        match (&args[0].to_ascii_lowercase()[..], &args[1..]) {
            (b"load", [source]) => {
                // A client that may not write must not evict the scripts that others have loaded.
                let retention = if caller.rights.manage { Retention::High } else { Retention::Low };
                Ok(Resp::bulk(self.registry.add(source, retention).await?.hash.to_string()))
            }
            (b"exists", hashes) => {
                let found = self.registry.contains(hashes).await;
                Ok(Resp::Array(found.into_iter().map(Resp::count).collect()))
            }
            (b"flush", mode) if is_flush_mode(mode) => {
                self.registry.flush().await.map(|()| Resp::OK)
            }
            (b"flush", _) => Err(Resp::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
            _ => Err(Resp::error("ERR syntax error")),
        }
    }

    async fn evaluate(
        &self,
        args: &[&[u8]],
        caller: ScriptCaller,
        watched: &mut WatchedKeys,
    ) -> Result<ScriptOutcome, Resp> {
        let script = self.prepare(args, caller, self.store.layout().await?).await?;
        self.run_prepared(script, watched).await
    }

    pub(crate) async fn run_prepared(
        &self,
        mut script: PreparedScript,
        watched: &mut WatchedKeys,
    ) -> Result<ScriptOutcome, Resp> {
        loop {
            let error = match self.execute(script.0.clone(), watched).await {
                Ok(outcome) => return Ok(outcome),
                Err(error) => error,
            };
            match self.store.known_layout() {
                Some(layout) if is_layout_changed(&error) && layout != script.0.layout => {
                    script.place(layout)
                }
                _ => return Err(self.record_failure(Some(script.0.script.hash), error)),
            }
        }
    }

    /// Finds the script of `EVAL`, `EVALSHA` or one of their `_RO` variants, and parses its arguments.
    pub(crate) async fn prepare(
        &self,
        args: &[&[u8]],
        caller: ScriptCaller,
        layout: Arc<ClusterLayout>,
    ) -> Result<PreparedScript, Resp> {
        let name = args[0].to_ascii_lowercase();
        let (keys, argv) = args[3..].split_at(key_count(args[2], args.len() - 3)?);
        let script = if name.starts_with(b"evalsha") {
            let hash = ScriptHash::parse(args[1]).ok_or(NOSCRIPT)?;
            self.registry.find(hash).await?.ok_or(NOSCRIPT)?
        } else {
            self.registry.add(args[1], Retention::Low).await?
        };
        let may_write = may_write(&script, &name)?;
        let key = |name: &&[u8]| layout.current.key(caller.database, name);
        let keys = keys.iter().map(key).collect::<Result<_, _>>().map_err(StoreError::from)?;
        let argv = argv.iter().map(|it| Bytes::copy_from_slice(it)).collect();
        Ok(PreparedScript(ScriptCall { script, keys, argv, caller, may_write, layout }.into()))
    }

    /// Logs and counts the error of a script if it has reached a limit. A library may run it again for ever, without
    /// showing the error. Returns the error for the client.
    pub(crate) fn record_failure(&self, script: Option<ScriptHash>, error: Resp) -> Resp {
        let error = match error == StoreError::TooLarge.into() {
            true => budget::limit_error(format_args!("changes more than one transaction may")),
            false => error,
        };
        let timeout = (error == BUSY_TIMEOUT).then_some("times out in a busy slot");
        if let Some(limit) = budget::as_limit_error(&error).or(timeout) {
            self.store.stats().script_limits.add(1);
            if let Some(count) = self.store.throttle_log("script_limit") {
                let script = script.map(|hash| hash.to_string());
                tracing::warn!(script, limit, count, "redis.script_limit");
            }
        }
        error
    }

    async fn execute(
        &self,
        call: Arc<ScriptCall>,
        watched: &mut WatchedKeys,
    ) -> Result<ScriptOutcome, Resp> {
        let mut keys = call.keys.clone();
        if keys.is_empty() {
            // The first key that the script uses decides where it runs.
            let (mut attempt, reply) =
                self.run_once(self.new_attempt(&call, ValueOverlay::default())).await?;
            if !attempt.must_restart() {
                return self.finish(Some(attempt.take_effects(reply?, false)), watched).await;
            }
            let listed =
                attempt.missing_listing.and_then(|it| key_of_whole(&call.layout, it.database));
            keys.extend(attempt.missing_keys.into_iter().next().or(listed));
        }
        if !keys.is_empty() && is_one_slot(&self.store, &keys) {
            match self.run_remotely(&call, &keys, watched).await? {
                RemoteReply::Script(effects) => return self.finish(Some(effects), watched).await,
                RemoteReply::WatchedKeyChanged => return self.finish(None, watched).await,
                RemoteReply::Failed(error) => return Err(error),
                _ => {}
            }
        }
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut permit = self.queues.acquire(call.keys.first(), deadline).await?;
        let result = self.run_until_committed(&call, watched, &mut permit, deadline).await;
        permit.release().await;
        let (effects, _memory) = result?.unzip();
        self.finish(effects, watched).await
    }

    async fn run_remotely(
        &self,
        call: &Arc<ScriptCall>,
        keys: &[ValueKey],
        watched: &WatchedKeys,
    ) -> Result<RemoteReply, Resp> {
        let _reserved = reserve_memory(&self.memory, call.argv.iter().map(Bytes::len).sum())?;
        if watched.is_empty() {
            let commands = vec![vec![PlanPart::Script(RemoteCall::new(call, true))]];
            let never = CancellationToken::new();
            let mut replies = self
                .batcher
                .run(&self.store, &call.layout, keys[0].clone(), commands, &never)
                .await;
            return Ok(replies.remove(0).into_script());
        }

        let run = |with_source| {
            let watched = watched_in_same_slots(watched, keys[..1].iter(), &self.store).into_iter();
            let watched =
                watched.map(|(key, &version)| ValueGuard { key: key.clone(), version }).collect();
            run_at_owner(
                &self.store,
                &call.layout,
                keys,
                Work::Script(RemoteCall::new(call, with_source)),
                watched,
            )
        };
        match run(false).await? {
            RemoteReply::NeedsSource => run(true).await,
            reply => Ok(reply),
        }
    }

    /// Publishes the messages of a committed script. It has no `effects` if a watched key has changed.
    pub(crate) async fn finish(
        &self,
        effects: Option<ScriptEffects>,
        watched: &mut WatchedKeys,
    ) -> Result<ScriptOutcome, Resp> {
        let Some(ScriptEffects { reply, messages, unknown_command, written }) = effects else {
            return Ok(ScriptOutcome { reply: None, unknown_command: None });
        };
        for key in &written {
            watched.remove(key);
        }
        for message in messages {
            self.bus.wait_for_capacity().await;
            self.bus.publish(message.space, &message.name, &message.payload)?;
        }
        Ok(ScriptOutcome { reply: Some(reply), unknown_command })
    }

    async fn run_until_committed(
        &self,
        call: &Arc<ScriptCall>,
        watched: &WatchedKeys,
        permit: &mut KeyPermit<'_>,
        deadline: Instant,
    ) -> Result<Option<(ScriptEffects, Option<MemoryTracker>)>, Resp> {
        while Instant::now() < deadline {
            let mut values = ValueOverlay::default();
            let (loaded, is_uncontended) =
                tokio::join!(values.load(&self.store, &call.keys), permit.is_uncontended());
            loaded?;
            if is_uncontended {
                let (mut attempt, reply) = self.run_attempt(call, values, deadline).await?;
                // Watched keys in the slots that the script writes to must guard its commit.
                let guards = watched_in_same_slots(watched, attempt.values.written(), &self.store);
                let guards = guards.into_iter().map(|(key, _)| key);
                attempt.values.load_versions(&self.store, guards).await?;
                if attempt.values.conflicts_with(watched) {
                    return Ok(None);
                }
                let memory = reserve_memory(&self.memory, attempt.size_bytes())?;
                let effects = attempt.take_effects(reply, !watched.is_empty());
                if !is_one_slot(&self.store, attempt.values.used_keys()) {
                    self.store.stats().cross_slot.add(1);
                }
                if attempt.values.commit(&self.store).await? {
                    return Ok(Some((effects, memory)));
                }
            }
            permit.acquire_lease(deadline).await;
        }
        Err(contention::contention_error())
    }

    /// Runs a script to completion, and restarts it after loading any undeclared keys that it needs.
    async fn run_attempt(
        &self,
        call: &Arc<ScriptCall>,
        mut values: ValueOverlay,
        deadline: Instant,
    ) -> Result<(ScriptAttempt, Resp), Resp> {
        let mut listings = Vec::new();
        while Instant::now() < deadline {
            let mut attempt = self.new_attempt(call, values.clone());
            (attempt.listings, attempt.speculates) = (listings, true);
            let (attempt, reply) = self.run_once(attempt).await?;
            if !attempt.must_restart() {
                return Ok((attempt, reply?));
            }
            values.load(&self.store, &attempt.missing_keys).await.map_err(|error| match values
                .check_size()
            {
                Ok(()) => error,
                Err(_) => budget::limit_error(format_args!("reads too much from several slots")),
            })?;
            listings = attempt.listings;
            if let Some(listing) = attempt.missing_listing {
                let args: Vec<_> = listing.args.iter().map(Vec::as_slice).collect();
                let reply =
                    listing.command.execute(&self.store, &self.bus, listing.database, &args).await;
                listings.push((listing, reply.unwrap_or_else(|error| error)));
            }
        }
        Err(budget::limit_error(format_args!(
            "needs more than {} s to find its keys",
            RETRY_TIMEOUT.as_secs()
        )))
    }

    fn new_attempt(&self, call: &Arc<ScriptCall>, values: ValueOverlay) -> ScriptAttempt {
        ScriptAttempt::new(call.clone(), values, self.bus.clone(), self.wall_clock, self.limits)
    }

    /// Runs a script until it ends, or needs something that isn't loaded.
    async fn run_once(
        &self,
        mut attempt: ScriptAttempt,
    ) -> Result<(ScriptAttempt, Result<Resp, Resp>), Resp> {
        let _memory = reserve_memory(&self.memory, attempt.size_bytes())?;
        let run = move || {
            let reply = sandbox::run(&mut attempt);
            (attempt, reply)
        };
        self.threads.run(run).await
    }
}

impl From<Resp> for ScriptOutcome {
    fn from(reply: Resp) -> Self {
        Self { reply: Some(reply), unknown_command: None }
    }
}

/// Accounts for the memory that a script holds while it waits. Fails only if others have used up the budget, so that a
/// script can process the largest value on a small node, too.
fn reserve_memory(memory: &MemoryBudget, bytes: usize) -> Result<Option<MemoryTracker>, Resp> {
    if bytes <= UNTRACKED_BYTES_MAX {
        return Ok(None);
    }
    let mut memory_tracker = memory.tracker(MemoryCategory::Messages);
    if !memory_tracker.try_add(UNTRACKED_BYTES_MAX) {
        return Err(OOM);
    }
    memory_tracker.add(bytes - UNTRACKED_BYTES_MAX);
    Ok(Some(memory_tracker))
}

/// Whether a script may write if the command with this name runs it.
fn may_write(script: &Script, command: &[u8]) -> Result<bool, Resp> {
    match (script.access, command.ends_with(b"_ro")) {
        (DeclaredAccess::ReadWrite, true) => {
            Err(Resp::error("ERR Can not execute a script with write flag using *_ro command."))
        }
        (access, is_read_only) => Ok(access != DeclaredAccess::ReadOnly && !is_read_only),
    }
}

fn is_flush_mode(args: &[&[u8]]) -> bool {
    let is_mode =
        |it: &&[u8]| it.eq_ignore_ascii_case(b"sync") || it.eq_ignore_ascii_case(b"async");
    args.len() <= 1 && args.iter().all(is_mode)
}

/// Parses the `numkeys` argument and checks it against the number of remaining arguments.
fn key_count(arg: &[u8], remaining_args: usize) -> Result<usize, Resp> {
    let count = parse_integer(arg)
        .ok_or_else(|| Resp::error("ERR value is not an integer or out of range"))?;
    match usize::try_from(count) {
        Err(_) => Err(Resp::error("ERR Number of keys can't be negative")),
        Ok(count) if count > remaining_args => {
            Err(Resp::error("ERR Number of keys can't be greater than number of args"))
        }
        Ok(count) => Ok(count),
    }
}
