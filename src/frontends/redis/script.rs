//! Lua scripting: `EVAL` and related commands. A script on one slot runs on the node of the slot's owner, once. Any other
//! script runs on its client's node, with optimistic concurrency control: its writes are committed only if the values
//! that it read are unchanged. Otherwise it runs again. The messages of a script are published after its commit.
//!
//! - `remote.rs`: scripts on the owner's node.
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
mod library;
mod pattern;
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

use super::errors::OOM;
use super::remote::{RemoteReply, RemoteRequest, Work, run_at_owner};
use super::resp::{Resp, parse_integer};
use super::values::{ValueOverlay, WatchedKeys, is_one_slot, watched_in_same_slots};
pub(crate) use attempt::KeyLoader;
use attempt::{Listing, ScriptAttempt, ScriptCall};
pub use budget::{SCRIPT_INSTRUCTIONS_MAX, SCRIPT_MEMORY_BYTES_MAX};
pub use compile::SCRIPT_BYTES_MAX;
use compile::{DeclaredAccess, Script, ScriptHash};
use contention::{KeyPermit, KeyQueues};
use orbweb_client::bus::Bus;
use orbweb_client::store::{Store, StoreError};
use orbweb_ports::PortRights;
use orbweb_protocol::time::WallClock;
use orbweb_protocol::value::{ValueGuard, ValueKey};
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory, MemoryTracker};
use registry::ScriptRegistry;
pub(crate) use remote::{CompiledScripts, RemoteCall, ScriptEffects};
use shared::Retention;
use threads::LuaThreads;

/// Maximum number of keys in `KEYS`. Lua can't `unpack` more.
pub const SCRIPT_KEYS_MAX: usize = 8000;
/// How many times a script may access keys that aren't declared in `KEYS`. Each time, the keys are loaded and the
/// script restarts.
const RESTARTS_MAX: usize = 32;
/// How long a script is retried. It is longer than the failover of a slot.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// A script that holds at most this many bytes always runs, without memory accounting, because it may release a lock.
const UNTRACKED_BYTES_MAX: usize = 16 << 10;
const NOSCRIPT: Resp = Resp::static_error("NOSCRIPT No matching script. Please use EVAL.");

/// The client that sends a script.
#[derive(Clone, Copy)]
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
    threads: LuaThreads,
}

impl Scripts {
    /// Creates a runner for scripts that operate on `store` and publish to `bus`.
    pub fn new(store: Store, bus: Bus, wall_clock: WallClock, memory: MemoryBudget) -> Self {
        let (queues, threads) = (KeyQueues::new(store.clone()), LuaThreads::default());
        let registry = ScriptRegistry::new(store.clone(), threads.clone());
        Self { store, bus, wall_clock, memory, registry, queues, threads }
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
            _ => self.evaluate(&name, &args[1..], caller, watched).await,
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
            // No script runs long enough to be killed.
            (b"kill", _) => Err(Resp::error("NOTBUSY No scripts in execution right now.")),
            _ => Err(Resp::error("ERR syntax error")),
        }
    }

    async fn evaluate(
        &self,
        name: &[u8],
        args: &[&[u8]],
        caller: ScriptCaller,
        watched: &mut WatchedKeys,
    ) -> Result<ScriptOutcome, Resp> {
        let (keys, argv) = args[2..].split_at(key_count(args[1], args.len() - 2)?);
        let script = if name.starts_with(b"evalsha") {
            let hash = ScriptHash::parse(args[0]).ok_or(NOSCRIPT)?;
            self.registry.find(hash).await?.ok_or(NOSCRIPT)?
        } else {
            self.registry.add(args[0], Retention::Low).await?
        };
        let may_write = may_write(&script, name)?;
        let groups = self.store.groups().clone();
        let key = |name: &&[u8]| groups.key(caller.database, name);
        let keys = keys.iter().map(key).collect::<Result<_, _>>().map_err(StoreError::from)?;
        let argv = argv.iter().map(|it| Bytes::copy_from_slice(it)).collect();
        self.execute(ScriptCall { script, keys, argv, caller, may_write, groups }.into(), watched)
            .await
    }

    async fn execute(
        &self,
        call: Arc<ScriptCall>,
        watched: &mut WatchedKeys,
    ) -> Result<ScriptOutcome, Resp> {
        let mut key = call.keys.first().cloned().filter(|_| is_one_slot(&self.store, &call.keys));
        if call.keys.is_empty() {
            // The first key that the script uses decides where it runs.
            let (mut attempt, reply) =
                self.run_once(&call, ValueOverlay::default(), Vec::new()).await?;
            key = attempt.missing_keys.first().cloned();
            if !attempt.must_restart() {
                return self.finish(Some(attempt.take_effects(reply?)), watched).await;
            }
        }
        if let Some(key) = key {
            match self.run_remotely(&call, &key, watched).await? {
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
        call: &ScriptCall,
        key: &ValueKey,
        watched: &WatchedKeys,
    ) -> Result<RemoteReply, Resp> {
        let request = |with_source| {
            let watched =
                watched_in_same_slots(watched, [key].into_iter(), &self.store).into_iter();
            RemoteRequest {
                work: Work::Script(RemoteCall::new(call, with_source)),
                watched: watched
                    .map(|(key, &version)| ValueGuard { key: key.clone(), version })
                    .collect(),
                group: key.group(),
            }
        };
        let _memory = reserve_memory(&self.memory, call.argv.iter().map(Bytes::len).sum())?;
        match run_at_owner(&self.store, key, &request(false)).await? {
            RemoteReply::NeedsSource => run_at_owner(&self.store, key, &request(true)).await,
            reply => Ok(reply),
        }
    }

    /// Publishes the messages of a committed script. It has no `effects` if a watched key has changed.
    async fn finish(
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
                let (mut attempt, reply) = self.run_attempt(call, values).await?;
                // Watched keys in the slots that the script writes to must guard its commit.
                let guards = watched_in_same_slots(watched, attempt.values.written(), &self.store);
                let guards = guards.into_iter().map(|(key, _)| key);
                attempt.values.load_versions(&self.store, guards).await?;
                if attempt.values.conflicts_with(watched) {
                    return Ok(None);
                }
                let memory = reserve_memory(&self.memory, attempt.size_bytes())?;
                let effects = attempt.take_effects(reply);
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
    ) -> Result<(ScriptAttempt, Resp), Resp> {
        let mut listings = Vec::new();
        for _ in 0..=RESTARTS_MAX {
            let (attempt, reply) = self.run_once(call, values.clone(), listings).await?;
            if !attempt.must_restart() {
                return Ok((attempt, reply?));
            }
            values.load(&self.store, &attempt.missing_keys).await?;
            listings = attempt.listings;
            if let Some(listing) = attempt.missing_listing {
                let args: Vec<_> = listing.args.iter().map(Vec::as_slice).collect();
                let reply =
                    listing.command.execute(&self.store, &self.bus, listing.database, &args).await;
                listings.push((listing, reply.unwrap_or_else(|error| error)));
            }
        }
        Err(Resp::error(format!(
            "ERR the script uses more than {RESTARTS_MAX} keys that aren't declared; pass them in KEYS"
        )))
    }

    /// Runs a script until it ends, or needs something that isn't loaded.
    async fn run_once(
        &self,
        call: &Arc<ScriptCall>,
        values: ValueOverlay,
        listings: Vec<(Listing, Resp)>,
    ) -> Result<(ScriptAttempt, Result<Resp, Resp>), Resp> {
        let _memory = reserve_memory(&self.memory, values.size_bytes())?;
        let mut attempt =
            ScriptAttempt::new(call.clone(), values, self.bus.clone(), self.wall_clock);
        attempt.listings = listings;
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
        Ok(count) if count > SCRIPT_KEYS_MAX => Err(Resp::error(format!(
            "ERR the script has {count} keys; at most {SCRIPT_KEYS_MAX} are allowed"
        ))),
        Ok(count) => Ok(count),
    }
}
