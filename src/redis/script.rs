//! Scripts in Lua: `EVAL` and its family. A script runs at the node of its client, on values that were read with their
//! versions. Its changes are made only if these still hold; otherwise it runs again. Its messages go out afterwards.
//!
//! - `texts`: the scripts that clients have sent.
//! - `turns`: scripts on the same key run one after the other, so that few run in vain.
//! - `trial`: one run of a script, and the commands that it calls.
//! - `sandbox` with `budget`, `pattern` and `json`: the Lua that scripts get, and its limits.
//! - `replies`: translates between replies and values of Lua.
mod budget;
mod json;
mod pattern;
mod replies;
mod sandbox;
#[cfg(test)]
mod tests;
mod texts;
mod trial;
mod turns;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::errors::NO_MEMORY;
use super::resp::{Resp, integer};
use super::values::{ValueOverlay, WatchedKeys, watched_beside};
use crate::bus::Bus;
use crate::memory::{Memory, MemoryPart, Meter};
use crate::ports::PortRights;
use crate::protocol::time::WallClock;
use crate::protocol::value::{KeySpace, ValueKey};
use crate::store::{Store, StoreError};
use crate::tasks::lock;
pub use budget::{SCRIPT_INSTRUCTIONS_MAX, SCRIPT_MEMORY_BYTES_MAX};
pub use texts::SCRIPT_BYTES_MAX;
use texts::{ScriptText, ScriptTexts};
use trial::{ScriptCall, ScriptTrial};
use turns::{KeyTurn, KeyTurns};

/// Scripts that run at one time, each on a thread that serves nothing else.
const RUNNING_MAX: usize = 2;
/// Keys in `KEYS`.
pub const SCRIPT_KEYS_MAX: usize = 1000;
/// How often a script may meet keys that aren't in `KEYS`. Each time they are read, and it begins again.
const SURPRISES_MAX: usize = 32;
/// For this long a script is tried again: longer than a slot needs to get a new owner.
const PATIENCE: Duration = Duration::from_secs(10);
/// A script that holds no more bytes always runs: it may release a lock.
const UNCOUNTED_BYTES_MAX: usize = 16 << 10;

/// The client that sends a script.
#[derive(Clone, Copy)]
pub struct ScriptCaller {
    /// The database that it has selected.
    pub database: u8,
    /// Its rights, which hold for each command of the script.
    pub rights: PortRights,
}

/// What a command about scripts comes to.
pub struct ScriptAnswer {
    /// The reply to the client; `None` if the script has used a watched key that has changed, and so doesn't count.
    pub reply: Option<Resp>,
    /// The name of a command that the script has called, and that isn't served.
    pub unknown: Option<String>,
}

/// The scripts of a node.
#[derive(Debug)]
pub struct Scripts {
    store: Store,
    bus: Bus,
    wall: WallClock,
    memory: Memory,
    texts: Mutex<ScriptTexts>,
    turns: KeyTurns,
    threads: Arc<Semaphore>,
}

impl Scripts {
    /// Scripts that work on `store` and publish to `bus`.
    pub fn new(store: Store, bus: Bus, wall: WallClock, memory: Memory) -> Self {
        let (turns, threads) = (KeyTurns::new(store.clone()), Semaphore::new(RUNNING_MAX).into());
        Self { store, bus, wall, memory, texts: Mutex::default(), turns, threads }
    }

    /// Answers `EVAL`, `EVALSHA`, their forms with `_RO`, and `SCRIPT`. The number of `words` was checked. Keys that the
    /// script writes are taken out of `watched`.
    pub async fn run(
        &self,
        words: &[&[u8]],
        caller: ScriptCaller,
        watched: &mut WatchedKeys,
    ) -> ScriptAnswer {
        let name = words[0].to_ascii_lowercase();
        let answer = match &name[..] {
            b"script" => self.manage(&words[1..]).await.map(ScriptAnswer::from),
            _ => self.evaluate(&name, &words[1..], caller, watched).await,
        };
        answer.unwrap_or_else(ScriptAnswer::from)
    }

    async fn manage(&self, words: &[&[u8]]) -> Result<Resp, Resp> {
        match (&words[0].to_ascii_lowercase()[..], &words[1..]) {
            (b"load", [text]) => Ok(Resp::Bulk(self.learn(text).await?.hash.clone().into())),
            (b"exists", hashes) => {
                let mut texts = lock(&self.texts);
                let has = |hash: &&[u8]| Resp::Integer(texts.get(hash).is_some().into());
                Ok(Resp::Array(hashes.iter().map(has).collect()))
            }
            (b"flush", mode) if is_flush_mode(mode) => {
                *lock(&self.texts) = ScriptTexts::default();
                Ok(Resp::OK)
            }
            (b"flush", _) => Err(Resp::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
            // No script runs for long enough.
            (b"kill", _) => Err(Resp::error("NOTBUSY No scripts in execution right now.")),
            _ => Err(Resp::error("ERR syntax error")),
        }
    }

    async fn evaluate(
        &self,
        name: &[u8],
        words: &[&[u8]],
        caller: ScriptCaller,
        watched: &mut WatchedKeys,
    ) -> Result<ScriptAnswer, Resp> {
        let (keys, arguments) = words[2..].split_at(key_count(words[1], words.len() - 2)?);
        let text = if name.starts_with(b"evalsha") {
            let known = lock(&self.texts).get(words[0]);
            known.ok_or_else(|| Resp::error("NOSCRIPT No matching script. Please use EVAL."))?
        } else {
            self.learn(words[0]).await?
        };
        let key = |name: &&[u8]| ValueKey::new(KeySpace::Database(caller.database), name);
        let keys = keys.iter().map(key).collect::<Result<_, _>>().map_err(StoreError::from)?;
        let arguments = arguments.iter().map(|it| Bytes::copy_from_slice(it)).collect();
        let may_write = !name.ends_with(b"_ro");
        self.carry_out(ScriptCall { text, keys, arguments, caller, may_write }.into(), watched)
            .await
    }

    /// Keeps a script, if it is one.
    async fn learn(&self, text: &[u8]) -> Result<Arc<ScriptText>, Resp> {
        let text = ScriptText::new(text)?;
        if let Some(known) = lock(&self.texts).get(text.hash.as_bytes()) {
            return Ok(known);
        }
        let text = self.aside(move || sandbox::check(&text).map(|()| Arc::new(text))).await??;
        lock(&self.texts).keep(text.clone());
        Ok(text)
    }

    async fn carry_out(
        &self,
        call: Arc<ScriptCall>,
        watched: &mut WatchedKeys,
    ) -> Result<ScriptAnswer, Resp> {
        let deadline = Instant::now() + PATIENCE;
        let mut turn = self.turns.take(call.keys.first(), deadline).await?;
        let done = self.until_committed(&call, watched, &mut turn, deadline).await;
        turn.end().await;
        let Some((trial, reply)) = done? else {
            return Ok(ScriptAnswer { reply: None, unknown: None });
        };
        for message in &trial.messages {
            self.bus.room().await;
            self.bus.publish(message.space, &message.name, &message.payload)?;
        }
        Ok(ScriptAnswer { reply: Some(reply), unknown: trial.unknown })
    }

    async fn until_committed(
        &self,
        call: &Arc<ScriptCall>,
        watched: &mut WatchedKeys,
        turn: &mut KeyTurn<'_>,
        deadline: Instant,
    ) -> Result<Option<(ScriptTrial, Resp)>, Resp> {
        while Instant::now() < deadline {
            let mut values = ValueOverlay::default();
            let (loaded, is_free) =
                tokio::join!(values.load(&self.store, &call.keys), turn.is_free());
            loaded?;
            if is_free {
                let (mut trial, reply) = self.try_on(call, values).await?;
                // Watched keys in the slots that the script writes to must guard its commit.
                let guards = watched_beside(watched, trial.values.written(), &self.store);
                let guards = guards.into_iter().map(|(key, _)| key);
                trial.values.load_versions(&self.store, guards).await?;
                if trial.values.contradicts(watched) {
                    return Ok(None);
                }
                trial.meter = count_held(&self.memory, trial.bytes())?;
                let values = std::mem::take(&mut trial.values);
                let written: Vec<_> =
                    values.written().filter(|key| watched.contains_key(key)).cloned().collect();
                if values.commit(&self.store).await? {
                    written.iter().for_each(|key| _ = watched.remove(key));
                    return Ok(Some((trial, reply)));
                }
            }
            turn.claim(deadline).await;
        }
        Err(turns::crowded())
    }

    /// Runs a script to its end, and reads the further keys that it needs.
    async fn try_on(
        &self,
        call: &Arc<ScriptCall>,
        mut values: ValueOverlay,
    ) -> Result<(ScriptTrial, Resp), Resp> {
        for _ in 0..=SURPRISES_MAX {
            let _waiting = count_held(&self.memory, values.bytes())?;
            let mut trial =
                ScriptTrial::new(call.clone(), values.clone(), self.bus.clone(), self.wall);
            let (trial, reply) = self
                .aside(move || {
                    let reply = sandbox::run(&mut trial);
                    (trial, reply)
                })
                .await?;
            if trial.lacking.is_empty() {
                return Ok((trial, reply?));
            }
            values.load(&self.store, &trial.lacking).await?;
        }
        Err(Resp::error(format!(
            "ERR the script uses more than {SURPRISES_MAX} keys that aren't in KEYS; name them there"
        )))
    }

    /// Does work with Lua on another thread, so that it holds up no client and no core.
    async fn aside<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Resp> {
        let thread = self.threads.clone().acquire_owned().await;
        let done = spawn_blocking(move || {
            let _held = thread;
            work()
        });
        done.await.map_err(|_| Resp::error("ERR the node couldn't run the script; see its log"))
    }
}

impl From<Resp> for ScriptAnswer {
    fn from(reply: Resp) -> Self {
        Self { reply: Some(reply), unknown: None }
    }
}

/// Counts bytes that a script holds while it waits. It is refused only if others have used up the room, so that a script
/// can work on the longest value on a small node, too.
fn count_held(memory: &Memory, bytes: usize) -> Result<Option<Meter>, Resp> {
    if bytes <= UNCOUNTED_BYTES_MAX {
        return Ok(None);
    }
    let mut meter = memory.meter(MemoryPart::Messages);
    if !meter.try_add(UNCOUNTED_BYTES_MAX) {
        return Err(NO_MEMORY);
    }
    meter.add(bytes - UNCOUNTED_BYTES_MAX);
    Ok(Some(meter))
}

fn is_flush_mode(words: &[&[u8]]) -> bool {
    let is_mode =
        |it: &&[u8]| it.eq_ignore_ascii_case(b"sync") || it.eq_ignore_ascii_case(b"async");
    words.len() <= 1 && words.iter().all(is_mode)
}

/// Reads how many of the `following` words are keys.
fn key_count(word: &[u8], following: usize) -> Result<usize, Resp> {
    let count =
        integer(word).ok_or_else(|| Resp::error("ERR value is not an integer or out of range"))?;
    match usize::try_from(count) {
        Err(_) => Err(Resp::error("ERR Number of keys can't be negative")),
        Ok(count) if count > following => {
            Err(Resp::error("ERR Number of keys can't be greater than number of args"))
        }
        Ok(count) if count > SCRIPT_KEYS_MAX => Err(Resp::error(format!(
            "ERR the script has {count} keys; at most {SCRIPT_KEYS_MAX} are allowed"
        ))),
        Ok(count) => Ok(count),
    }
}
