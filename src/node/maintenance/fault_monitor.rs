//! Derives faults from the gauges and counters of the node, so that the code that serves requests only has to count.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::time::timeout;

use super::token_keys::JwksKeys;
use orbweb_client::store::{ClusterConditions, Store};
use orbweb_delivery::event::StateMachineStatus;
use orbweb_gateway::{GatewayStats, Refusals};
use orbweb_ports::Ports;
use orbweb_runtime::faults::{Fault, Faults};
use orbweb_runtime::log;
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::timer::Timer;

const INTERVAL: Duration = Duration::from_secs(1);

/// The task that samples the components.
pub(crate) struct FaultMonitor {
    pub(crate) faults: Faults,
    pub(crate) memory: MemoryBudget,
    pub(crate) status: Arc<ArcSwap<StateMachineStatus>>,
    pub(crate) gateway: Arc<GatewayStats>,
    pub(crate) ports: Ports,
    pub(crate) store: Store,
    pub(crate) conditions: Arc<ClusterConditions>,
    pub(crate) jwks: Arc<JwksKeys>,
}

/// The last sample of each counter, by the label that tells it from the others of its fault.
#[derive(Default)]
struct Samples(BTreeMap<(Fault, [&'static str; 2]), u64>);

impl Samples {
    fn has_risen(&mut self, fault: Fault, label: [&'static str; 2], count: u64) -> bool {
        count > 0 && self.0.insert((fault, label), count) != Some(count)
    }
}

impl FaultMonitor {
    /// Runs until it is aborted.
    pub(crate) async fn run(self, timer: Timer) {
        let mut samples = Samples::default();
        let mut ticker = timer.ticker(INTERVAL);
        loop {
            ticker.tick().await;
            self.sample_counters(&mut samples);
            self.sample_refusals(&mut samples);

            self.faults.update(Fault::LowMemory, self.memory_shortage());
            self.faults.update(Fault::TokenKeysNotFetched, self.jwks.error());
            self.faults.update(Fault::ConversionStalled, self.conversion_error().await);
        }
    }

    fn sample_counters(&self, samples: &mut Samples) {
        let status = self.status.load();
        for (fault, count) in [
            (Fault::WritesRefused, status.counters.refused_for_memory),
            (Fault::MergeConflicts, status.counters.value_conflicts),
            (Fault::PublicationsDropped, status.publications_dropped),
            (Fault::PartialWrites, self.store.stats().partial_writes.get()),
            (Fault::ShardOverflow, self.gateway.overflows.get()),
            (Fault::Panicked, log::panics()),
        ] {
            if samples.has_risen(fault, Default::default(), count) {
                self.faults.set(fault, format_args!("{count} since the node started"));
            }
        }
    }

    fn sample_refusals(&self, samples: &mut Samples) {
        for (cause, count) in self.gateway.refusals.by_cause() {
            if samples.has_risen(Fault::ClientsRefused, ["", cause], count) {
                self.faults.update_for(
                    Fault::ClientsRefused,
                    cause,
                    Some(self.describe_refusal(cause)),
                );
            }
        }

        for protocol in self.ports.protocols() {
            let port = protocol.name();
            for (reason, count) in self.ports.refusals(protocol) {
                if samples.has_risen(Fault::ProcessesRefused, [port, reason], count) {
                    let cause = format!("`{reason}` at the {port} port");
                    self.faults.update_for(Fault::ProcessesRefused, reason, Some(cause));
                }
            }
        }
    }

    fn describe_refusal(&self, cause: &str) -> String {
        let description = Refusals::description(cause);
        match self.gateway.refusals.last_detail(cause).as_str() {
            "" => description.to_owned(),
            detail => format!("{description}; {detail}"),
        }
    }

    fn memory_shortage(&self) -> Option<String> {
        let is_short =
            self.memory.headroom().is_low_on_memory() || !self.memory.has_client_capacity(0);
        is_short.then(|| format!("`memory_max` is {} MiB", self.memory.max() >> 20))
    }

    /// A slot that doesn't respond is left to the rules about missing nodes and values.
    async fn conversion_error(&self) -> Option<String> {
        let layout = self.conditions.layout().filter(|layout| layout.previous.is_some())?;
        timeout(INTERVAL, self.store.conversion_progress(&layout)).await.ok()?.ok()?.error
    }
}
