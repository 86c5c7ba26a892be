//! What is wrong on a node now. The component that knows sets a fault, and clears it when it works again. The node's
//! report carries the faults to the health rules, which judge them. The log plays no part in this.
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::sanitize::single_line;
use crate::tasks::lock;

/// Only a request shows whether requests are still refused. Without another refusal in this time, they aren't.
const REFUSAL_TTL: Duration = Duration::from_secs(60);
/// No remedy undoes a loss. It is reported for longer than the usual interval between scrapes of the metrics.
const LOSS_TTL: Duration = Duration::from_secs(90);
/// A cause may quote a client or a backend.
const CAUSE_BYTES_MAX: usize = 400;

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// The node is near `memory_max`.
    LowMemory,
    /// An owner or a replica has no memory for new data.
    WritesRefused,
    /// Clients are refused. The subject is the cause.
    ClientsRefused,
    /// Application processes are refused. The subject is the reason.
    ProcessesRefused,
    /// API calls have an unknown key, or lack a permission.
    CallsRefused,
    /// API calls have a key that a reload has removed.
    RemovedKey,
    /// The outbox can't be read or published.
    OutboxStalled,
    /// Rows of the outbox are invalid.
    RowsRefused,
    /// The last reload was refused.
    NotReloaded,
    /// A restart was refused, because the next process wouldn't start.
    NotRestarted,
    /// The file has settings that apply only after a restart.
    NeedsRestart,
    /// The last scheduled backup has failed.
    BackupFailed,
    /// The cluster serves slots whose replicas have all failed.
    ReplicasLost,
    /// The node has started without records that it had synced.
    DataDamaged,
    /// A merge has dropped writes.
    MergeConflicts,
    /// Publications without history may have missed a node.
    PublicationsDropped,
    /// Writes to several slots have failed halfway.
    PartialWrites,
    /// A backend fails, whoever calls it. The subject is the hook.
    HookFails,
    /// The last request for the JWKS has failed.
    TokenKeysNotFetched,
    /// The collector has refused the last spans.
    TracesNotSent,
    /// A certificate or its renewed file can't be used. The subject is the table of its settings.
    CertificateUnusable,
    /// The engine is near its limit.
    EngineBusy,
    /// A thread for clients has fallen behind.
    ShardOverflow,
    /// A change of the layout makes no progress.
    ConversionStalled,
    /// A gateway of the application has an address that other machines can't reach.
    GatewayHidden,
    /// A task has panicked.
    Panicked,
}

impl Fault {
    /// Its name in reports, which nodes of other releases read.
    pub fn name(self) -> &'static str {
        match self {
            Self::LowMemory => "memory.short",
            Self::WritesRefused => "values.refused",
            Self::ClientsRefused => "client.refused",
            Self::ProcessesRefused => "port.refused",
            Self::CallsRefused => "api.refused",
            Self::RemovedKey => "api.removed_key",
            Self::OutboxStalled => "outbox.waits",
            Self::RowsRefused => "outbox.refused",
            Self::NotReloaded => "config.not_reloaded",
            Self::NotRestarted => "node.not_restarted",
            Self::NeedsRestart => "config.needs_restart",
            Self::BackupFailed => "backup.failed",
            Self::ReplicasLost => "slots.all_replicas_lost",
            Self::DataDamaged => "data.damaged",
            Self::MergeConflicts => "values.merged",
            Self::PublicationsDropped => "publications.dropped",
            Self::PartialWrites => "redis.partial_write",
            Self::HookFails => "hook.failed",
            Self::TokenKeysNotFetched => "token_keys.not_fetched",
            Self::TracesNotSent => "traces.not_sent",
            Self::CertificateUnusable => "certificate.unfit",
            Self::EngineBusy => "engine.busy",
            Self::ShardOverflow => "shard.overflow",
            Self::ConversionStalled => "values.conversion_waits",
            Self::GatewayHidden => "gatewayworker.gateway_hidden",
            Self::Panicked => "thread.panicked",
        }
    }

    fn is_refusal(self) -> bool {
        matches!(
            self,
            Self::WritesRefused
                | Self::ClientsRefused
                | Self::ProcessesRefused
                | Self::CallsRefused
                | Self::RemovedKey
                | Self::HookFails
        )
    }

    /// `None` if it lasts until it is cleared.
    fn ttl(self) -> Option<Duration> {
        match self {
            Self::RowsRefused
            | Self::ReplicasLost
            | Self::DataDamaged
            | Self::MergeConflicts
            | Self::PublicationsDropped
            | Self::PartialWrites
            | Self::TracesNotSent
            | Self::ShardOverflow
            | Self::Panicked => Some(LOSS_TTL),
            _ => self.is_refusal().then_some(REFUSAL_TTL),
        }
    }
}

/// The faults of one node, by kind and subject. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Faults(Arc<Mutex<BTreeMap<(Fault, String), Entry>>>);

#[derive(Debug)]
struct Entry {
    cause: String,
    set_at: Instant,
}

impl Faults {
    /// Sets a fault. The cause is a phrase for operators.
    pub fn set(&self, fault: Fault, cause: impl Display) {
        self.update(fault, Some(cause));
    }

    /// Ends a fault, if it is set.
    pub fn clear(&self, fault: Fault) {
        self.update(fault, None::<&str>);
    }

    /// Sets a fault if there is a cause, and otherwise clears it.
    pub fn update(&self, fault: Fault, cause: Option<impl Display>) {
        self.update_for(fault, "", cause);
    }

    /// The same for one of several subjects. Only the code and the configuration may name them, so they are few.
    pub fn update_for(&self, fault: Fault, subject: &str, cause: Option<impl Display>) {
        let key = (fault, subject.to_owned());
        let Some(cause) = cause else {
            lock(&self.0).remove(&key);
            return;
        };

        let mut cause = single_line(&cause.to_string().replace('\n', " "));
        cause.truncate(cause.floor_char_boundary(CAUSE_BYTES_MAX));
        lock(&self.0).insert(key, Entry { cause, set_at: Instant::now() });
    }

    /// Forgets what was refused under the previous configuration.
    pub fn clear_refusals(&self) {
        lock(&self.0).retain(|(fault, _), _| !fault.is_refusal());
    }

    /// The cause of each fault, by `NAME` or `NAME:SUBJECT`.
    pub fn current(&self) -> BTreeMap<String, String> {
        let mut entries = lock(&self.0);
        entries
            .retain(|(fault, _), entry| fault.ttl().is_none_or(|ttl| entry.set_at.elapsed() < ttl));

        let name = |(fault, subject): &(Fault, String)| match subject.as_str() {
            "" => fault.name().to_owned(),
            subject => format!("{}:{subject}", fault.name()),
        };
        entries.iter().map(|(key, entry)| (name(key), entry.cause.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn refusals_and_losses_expire_and_a_state_lasts_until_it_is_cleared() {
        let faults = Faults::default();
        let causes = || faults.current().into_values().collect::<Vec<_>>();
        faults.set(Fault::RemovedKey, "refusal");
        faults.set(Fault::RowsRefused, "loss");
        faults.set(Fault::OutboxStalled, "state");
        assert_eq!(causes(), ["refusal", "loss", "state"]);

        advance(REFUSAL_TTL).await;
        assert_eq!(causes(), ["loss", "state"]);
        advance(LOSS_TTL).await;
        assert_eq!(causes(), ["state"]);
        faults.clear(Fault::OutboxStalled);
        assert!(causes().is_empty());
    }
}
