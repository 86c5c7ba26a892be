//! Scripts on the node of their slot's owner: what a call carries, and how that node runs it.
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::attempt::{BufferedMessage, ScriptAttempt, ScriptCall};
use super::cache::{CachedScript, ScriptCache};
use super::compile::{Script, ScriptHash};
use super::prepared::argument_bytes;
use super::shared::Retention;
use super::{ScriptCaller, ScriptLimits, sandbox};
use crate::remote::RemoteReply;
use crate::resp::Resp;
use crate::values::ValueOverlay;
use orbweb_client::bus::Bus;
use orbweb_ports::PortRights;
use orbweb_protocol::time::WallClock;
use orbweb_protocol::value::{ClusterLayout, ValueKey};
use orbweb_runtime::tasks::lock;

/// A [`ScriptCall`] on its way to the owner.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RemoteCall {
    hash: [u8; 20],
    /// It is sent only if the owner has asked for it.
    pub(crate) source: Option<Bytes>,
    pub(crate) keys: Vec<ValueKey>,
    argv: Vec<Bytes>,
    database: u8,
    /// The rights to publish, to read and to manage.
    rights: [bool; 3],
    pub(crate) may_write: bool,
}

impl RemoteCall {
    pub(crate) fn size_bytes(&self) -> usize {
        argument_bytes(&self.keys, &self.argv)
    }

    pub(super) fn new(call: &ScriptCall, with_source: bool) -> Self {
        let ScriptCaller { database, rights: PortRights { publish, read, manage } } = call.caller;
        Self {
            hash: call.script.hash.0,
            source: with_source.then(|| call.script.source.clone()),
            keys: call.keys.clone(),
            argv: call.argv.clone(),
            database,
            rights: [publish, read, manage],
            may_write: call.may_write,
        }
    }
}

/// What remains to be done when a script's writes are committed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ScriptEffects {
    pub(crate) reply: Resp,
    pub(super) messages: Vec<BufferedMessage>,
    /// An unsupported command that the script called.
    pub(super) unknown_command: Option<String>,
    pub(super) written: Vec<ValueKey>,
}

impl ScriptEffects {
    pub(crate) fn size_bytes(&self) -> usize {
        self.reply.encoded_size()
            + self.messages.iter().map(|message| message.payload.len()).sum::<usize>()
    }
}

/// The scripts that this node has run as an owner.
#[derive(Debug)]
pub(crate) struct CompiledScripts {
    cache: Mutex<ScriptCache>,
    bus: Bus,
    wall_clock: WallClock,
}

impl CompiledScripts {
    pub(crate) fn new(bus: Bus, wall_clock: WallClock) -> Self {
        Self { cache: Mutex::default(), bus, wall_clock }
    }

    /// Runs a script on this thread. Its writes go into the overlay.
    pub(crate) fn run(
        &self,
        call: RemoteCall,
        layout: Arc<ClusterLayout>,
        values: &mut ValueOverlay,
        limits: ScriptLimits,
        lists_written: bool,
    ) -> Result<ScriptEffects, RemoteReply> {
        let RemoteCall {
            hash,
            source,
            keys,
            argv,
            database,
            rights: [publish, read, manage],
            may_write,
        } = call;
        let caller = ScriptCaller { database, rights: PortRights { publish, read, manage } };
        let script = self.find(ScriptHash(hash), source)?;
        let call = ScriptCall { script, keys, argv, caller, may_write, layout }.into();
        let mut attempt = ScriptAttempt::new(
            call,
            std::mem::take(values),
            self.bus.clone(),
            self.wall_clock,
            limits,
        );
        let reply = sandbox::run(&mut attempt);
        if attempt.must_restart() {
            return Err(RemoteReply::Declined);
        }
        let effects = attempt.take_effects(reply.map_err(RemoteReply::Failed)?, lists_written);
        *values = attempt.values;
        Ok(effects)
    }

    fn find(&self, hash: ScriptHash, source: Option<Bytes>) -> Result<Arc<Script>, RemoteReply> {
        if let Some(cached) = lock(&self.cache).get(hash) {
            return Ok(cached.script.clone());
        }
        let compiled = Script::compile(source.ok_or(RemoteReply::NeedsSource)?);
        let script = Arc::new(compiled.map_err(RemoteReply::Failed)?);
        let cached = CachedScript {
            script: script.clone(),
            retention: Retention::Low,
            share_at: Instant::now(),
        };
        lock(&self.cache).insert(cached);
        Ok(script)
    }
}
