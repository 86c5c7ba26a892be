//! The lock that a script holds on the values of a slot. `values/scripts.rs` takes and releases it.
use orbweb_protocol::message::OperationId;
use orbweb_protocol::time::{BUSY_TIMEOUT_MS, Millis, OWNER_TIMEOUT_MS};
use orbweb_protocol::value::ScriptResult;
use orbweb_values::large_write::PreparedWrite;

/// The script that a slot's writes wait for.
#[derive(Debug)]
pub(crate) struct RunningScript {
    operation: OperationId,
    started_at: Millis,
    /// Without a heartbeat, the script counts as lost at this time.
    expires_at: Millis,
    pub(super) phase: ScriptPhase,
    /// The next index of the log when its write turned out to be large.
    large_write_from: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) enum ScriptPhase {
    /// A thread runs the script, or prepares its write.
    #[default]
    Running,
    /// The owner executes the result with the script's request.
    Finished(ScriptResult),
    /// The parts of its write are being logged.
    Sending(PreparedWrite),
    /// The owner completes the write with the script's request.
    Prepared(PreparedWrite),
}

impl RunningScript {
    pub(super) fn start(operation: OperationId, now: Millis) -> Self {
        Self {
            operation,
            started_at: now,
            expires_at: now + OWNER_TIMEOUT_MS,
            phase: ScriptPhase::Running,
            large_write_from: None,
        }
    }

    pub(super) fn operation(&self) -> OperationId {
        self.operation
    }

    pub(super) fn started_at(&self) -> Millis {
        self.started_at
    }

    pub(super) fn has_expired(&self, now: Millis) -> bool {
        now >= self.expires_at
    }

    pub(super) fn large_write_from(&self) -> Option<u64> {
        self.large_write_from
    }

    pub(super) fn has_result(&self) -> bool {
        matches!(self.phase, ScriptPhase::Finished(_) | ScriptPhase::Prepared(_))
    }

    /// Renews the lock after a heartbeat of an operation's script. Returns whether that script holds it.
    pub(crate) fn renew(&mut self, operation: OperationId, now: Millis) -> bool {
        if self.operation == operation {
            self.expires_at = (now + OWNER_TIMEOUT_MS).min(self.started_at + BUSY_TIMEOUT_MS);
        }
        self.operation == operation && now < self.expires_at
    }

    /// Records that its write is large. `next` is the next index of the log.
    pub(super) fn mark_large(&mut self, next: u64) {
        self.large_write_from = Some(next);
    }

    /// Records that the parts of its write are logged from now on. No thread sends heartbeats any more.
    pub(super) fn start_sending(&mut self, write: PreparedWrite) {
        self.phase = ScriptPhase::Sending(write);
        self.expires_at = self.started_at + BUSY_TIMEOUT_MS;
    }
}
