//! The node's Prometheus metrics. The components own the counters, and this collector reads them on each scrape.
//!
//! To add a metric, count it in the relevant component, read the count here, write its help text in `help_texts.rs`, and add
//! a row to the table in `docs/metrics.md`.
mod help_texts;
mod process;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arc_swap::ArcSwap;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::info::Info;

use crate::node::maintenance::event_log::EventLog;
use orbweb_client::traces::LostSpans;
use orbweb_delivery::event::StateMachineStatus;
use orbweb_gateway::GatewayStats;
use orbweb_ownership::serving::Serving;
use orbweb_ownership::state::ClusterState;
use orbweb_protocol::link::PROTOCOL_MAX;
use orbweb_runtime::latency;
use orbweb_runtime::log;
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory};
use orbweb_transport::Peers;

/// The prefix of all metric names.
const PREFIX: &str = "orbweb_";

/// The Prometheus collector of a node.
pub(super) struct NodeMetrics {
    gateway: Arc<GatewayStats>,
    status: Arc<ArcSwap<StateMachineStatus>>,
    cluster_state: Arc<ArcSwap<ClusterState>>,
    peers: Option<Peers>,
    memory: MemoryBudget,
    event_log: Arc<EventLog>,
    /// The number of dropped spans, if a trace collector is configured.
    lost_spans: Option<LostSpans>,
}

impl NodeMetrics {
    pub(super) fn new(
        gateway: Arc<GatewayStats>,
        status: Arc<ArcSwap<StateMachineStatus>>,
        cluster_state: Arc<ArcSwap<ClusterState>>,
        peers: Option<Peers>,
        (memory, event_log): (MemoryBudget, Arc<EventLog>),
        lost_spans: Option<LostSpans>,
    ) -> Self {
        Self { gateway, status, cluster_state, peers, memory, event_log, lost_spans }
    }

    /// Returns each metric's name, whether it is a gauge, and its value.
    fn values(&self) -> Vec<(String, bool, u64)> {
        let mut values: Vec<(String, bool, u64)> = Vec::new();
        let mut add = |part: &str, name: &str, is_gauge: bool, value: u64| {
            values.push((format!("{PREFIX}{part}_{name}"), is_gauge, value));
        };
        for (name, is_gauge, value) in self.gateway.all() {
            add("gateway", name, is_gauge, value);
        }
        let serving = self.cluster_state.load().serving;
        for (name, state) in [
            ("full", Serving::Full),
            ("standalone", Serving::Standalone),
            ("degraded", Serving::Degraded),
        ] {
            add("serving", name, true, u64::from(serving == state));
        }
        let status = self.status.load();
        add("serving", "copies", true, status.replication.required.into());
        add("serving", "copies_set", true, status.replication.configured.into());
        add("slot", "owned", true, status.slots_owned.into());
        add("slot", "claiming", true, status.slots_claiming.into());
        add("slot", "won", false, status.counters.slots_won);
        add("slot", "rejected", false, status.counters.slots_rejected);
        add("slot", "incomplete", false, status.counters.slots_won_incomplete);
        add("claim", "begun", false, status.counters.claims_started);
        add("slot", "under_replicated", true, status.replication.under_replicated.into());
        add("slot", "unrepaired", true, status.replication.repairable.into());
        add("slot", "astray", true, status.replication.pending_handoff.into());
        add("slot", "values_waiting", true, status.missing_values.waiting.into());
        add("slot", "values_abandoned", true, status.missing_values.abandoned.into());
        add("copy", "pulled", false, status.counters.snapshots_pulled);
        add("copy", "spares", false, status.counters.substitutes_added);
        add("change", "uncommitted", true, status.replication.uncommitted);
        add("change", "committed", false, status.counters.changes_committed);
        add("change", "fenced", false, status.counters.changes_fenced);
        add("operation", "repeated", false, status.counters.duplicate_operations);
        add("stream", "held", true, status.streams);
        add("request", "pending", true, status.pending);
        add("request", "parked", true, status.parked);
        add("hub", "channels", true, status.channels);
        add("memory", "max", true, self.memory.max());
        for part in MemoryCategory::ALL {
            add("memory", part.label(), true, self.memory.used_by(part));
        }
        add("memory", "streams", true, status.stored_bytes.streams);
        add("memory", "users", true, status.stored_bytes.users);
        add("memory", "values", true, status.stored_bytes.values);
        add("memory", "presence", true, status.stored_bytes.presence);
        add("memory", "short", true, self.memory.is_low().into());
        add("memory", "refused", false, status.counters.refused_for_memory);
        let process_metrics = [
            ("memory", "resident", process::resident_bytes()),
            ("files", "open", process::files_open()),
            ("files", "max", process::files_max()),
        ];
        for (part, name, value) in process_metrics {
            value.into_iter().for_each(|value| add(part, name, true, value));
        }
        add("log", "lines_lost", false, log::lines_lost());
        add("task", "panics", false, log::panics());
        if let Some(lost) = &self.lost_spans {
            add("traces", "lost", false, lost.load(Ordering::Relaxed));
        }
        if let Some((stats, links)) = self.peers.as_ref().map(|it| (it.stats(), it.links().len())) {
            add("member", "missing", true, self.event_log.missing().len() as u64);
            add("link", "up", true, links as u64);
            add("link", "refused", false, stats.refused);
            add("link", "refused_by_peers", false, stats.refused_by_peers);
            add("link", "turned_away", false, stats.throttled);
            add("link", "retries", false, stats.retries);
            add("link", "dials", false, stats.dials);
            add("link", "frames_dropped", false, stats.dropped);
            add("link", "frames_unreachable", false, stats.unreachable);
            add("link", "gossip_dropped", false, stats.gossip_dropped);
            add("link", "relay_dropped", false, stats.relay_dropped);
            add("lifeline", "up", true, stats.liveness_connections);
            add("lifeline", "cut", false, stats.liveness_closed);
            add("lifeline", "refused", false, stats.liveness_refused);
            add("lifeline", "turned_away", false, stats.liveness_throttled);
            add("shortcut", "up", true, stats.direct_links);
        }
        values
    }

    fn encode_histograms(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let durations = [
            (
                "orbweb_gateway_publish_seconds",
                self.gateway.publish_latency.snapshot(),
                "Seconds from a client's publish command to its reply. Usually below 0.005; several seconds while a dead node's \
                 channels get a new owner",
            ),
            (
                "orbweb_gateway_delivery_seconds",
                self.gateway.delivery_latency.snapshot(),
                "Seconds from a publication at any node until this node has written it to its subscribers. Usually \
                 below 0.01. Clock skew between nodes distorts it",
            ),
            (
                "orbweb_claim_seconds",
                self.status.load().counters.claim_durations,
                "Duration of slot claims in seconds. The channels of a dead node wait that long; usually below 0.5",
            ),
        ];
        for (name, durations, help) in durations {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
            latency::encode(&durations, metric)?;
        }
        Ok(())
    }
}

/// Exports the program version as a label, so that dashboards can show which version each node runs.
fn encode_build(encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let protocol = PROTOCOL_MAX.to_string();
    let build = Info::new([("version", env!("CARGO_PKG_VERSION")), ("protocol", &protocol)]);
    let help = "The program version and the peer protocol version. Several values in a cluster: an upgrade isn't finished";
    build.encode(encoder.encode_descriptor("orbweb_build", help, None, MetricType::Info)?)
}

/// Exports the seconds until each file-based certificate expires. The value is negative after expiry.
fn encode_certificates(
    encoder: &mut DescriptorEncoder<'_>,
    certificates: &[(&str, i64)],
) -> fmt::Result {
    const NAME: &str = "orbweb_link_certificate_seconds_left";
    if certificates.is_empty() {
        return Ok(());
    }
    let help = "Seconds until a certificate that this node presents to peers expires. Less than a few days: renew it";
    let mut family = encoder.encode_descriptor(NAME, help, None, MetricType::Gauge)?;
    for &(certificate, seconds_left) in certificates {
        let labels = [("certificate", certificate)];
        ConstGauge::new(seconds_left).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}

impl fmt::Debug for NodeMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.values().iter().map(|(name, _, value)| (name, value))).finish()
    }
}

impl Collector for NodeMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        for (name, is_gauge, value) in self.values() {
            let help = help_texts::help(name.trim_start_matches(PREFIX));
            if is_gauge {
                let gauge = ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
                let kind = gauge.metric_type();
                gauge.encode(encoder.encode_descriptor(&name, &help, None, kind)?)?;
            } else {
                let counter = ConstCounter::new(value);
                let kind = counter.metric_type();
                counter.encode(encoder.encode_descriptor(&name, &help, None, kind)?)?;
            }
        }
        self.encode_histograms(&mut encoder)?;
        encode_build(&mut encoder)?;
        let certificates = self.peers.as_ref().map(Peers::certificate_expiries).unwrap_or_default();
        encode_certificates(&mut encoder, &certificates)
    }
}
