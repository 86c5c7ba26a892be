//! The node's metrics for Prometheus. Other parts keep the counters; they are read when Prometheus asks.
//!
//! To add a metric, count in the part that knows it, read the count here, write its help text in `texts.rs`, and
//! add a row to the table in `docs/metrics.md`.
mod process;
mod texts;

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

use crate::delivery::event::CoreStatus;
use crate::gateway::GatewayStats;
use crate::latency;
use crate::log;
use crate::memory::{Memory, MemoryPart};
use crate::ownership::outlook::Outlook;
use crate::ownership::serving::Serving;
use crate::peers::Peers;
use crate::protocol::link::PROTOCOL_MAX;
use crate::traces::Lost;
use crate::upkeep::chronicle::Chronicle;

/// The names of all metrics begin with this.
const PREFIX: &str = "orbweb_";

/// See the module.
pub(super) struct NodeMetrics {
    gateway: Arc<GatewayStats>,
    cores: Arc<ArcSwap<CoreStatus>>,
    outlook: Arc<ArcSwap<Outlook>>,
    peers: Option<Peers>,
    memory: Memory,
    chronicle: Arc<Chronicle>,
    /// Spans that were lost, if there is a collector.
    traces: Option<Lost>,
}

impl NodeMetrics {
    pub(super) fn new(
        gateway: Arc<GatewayStats>,
        cores: Arc<ArcSwap<CoreStatus>>,
        outlook: Arc<ArcSwap<Outlook>>,
        peers: Option<Peers>,
        (memory, chronicle): (Memory, Arc<Chronicle>),
        traces: Option<Lost>,
    ) -> Self {
        Self { gateway, cores, outlook, peers, memory, chronicle, traces }
    }

    /// All metrics: the name, whether it is a gauge, and the value.
    fn values(&self) -> Vec<(String, bool, u64)> {
        let mut values: Vec<(String, bool, u64)> = Vec::new();
        let mut add = |part: &str, name: &str, level: bool, value: u64| {
            values.push((format!("{PREFIX}{part}_{name}"), level, value));
        };
        for (name, level, value) in self.gateway.all() {
            add("gateway", name, level, value);
        }
        let serving = self.outlook.load().serving;
        for (name, which) in [
            ("full", Serving::Full),
            ("standalone", Serving::Standalone),
            ("degraded", Serving::Degraded),
        ] {
            add("serving", name, true, u64::from(serving == which));
        }
        let cores = self.cores.load();
        add("serving", "copies", true, cores.copies.required.into());
        add("serving", "copies_set", true, cores.copies.set.into());
        add("slot", "owned", true, cores.slots_owned.into());
        add("slot", "claiming", true, cores.slots_claiming.into());
        add("slot", "won", false, cores.counts.won);
        add("slot", "rejected", false, cores.counts.rejected);
        add("slot", "incomplete", false, cores.counts.incomplete);
        add("claim", "begun", false, cores.counts.begun);
        add("slot", "under_replicated", true, cores.copies.under_replicated.into());
        add("slot", "unrepaired", true, cores.copies.unrepaired.into());
        add("slot", "astray", true, cores.copies.astray.into());
        add("slot", "values_waiting", true, cores.missing_values.waiting.into());
        add("slot", "values_abandoned", true, cores.missing_values.abandoned.into());
        add("copy", "pulled", false, cores.counts.copied);
        add("copy", "spares", false, cores.counts.spares);
        add("change", "uncommitted", true, cores.copies.uncommitted);
        add("change", "committed", false, cores.counts.committed);
        add("change", "fenced", false, cores.counts.fenced);
        add("operation", "repeated", false, cores.counts.repeated);
        add("stream", "held", true, cores.streams);
        add("request", "pending", true, cores.pending);
        add("request", "parked", true, cores.parked);
        add("hub", "channels", true, cores.channels);
        add("memory", "max", true, self.memory.max());
        for part in MemoryPart::ALL {
            add("memory", part.word(), true, self.memory.used_by(part));
        }
        add("memory", "streams", true, cores.held.streams);
        add("memory", "users", true, cores.held.users);
        add("memory", "values", true, cores.held.values);
        add("memory", "presence", true, cores.held.presence);
        add("memory", "short", true, self.memory.is_short().into());
        add("memory", "refused", false, cores.counts.no_memory);
        let of_process = [
            ("memory", "resident", process::resident()),
            ("files", "open", process::files_open()),
            ("files", "max", process::files_max()),
        ];
        for (part, name, value) in of_process {
            value.into_iter().for_each(|value| add(part, name, true, value));
        }
        add("log", "lines_lost", false, log::lines_lost());
        add("task", "panics", false, log::panics());
        if let Some(lost) = &self.traces {
            add("traces", "lost", false, lost.load(Ordering::Relaxed));
        }
        if let Some((stats, links)) = self.peers.as_ref().map(|it| (it.stats(), it.links().len())) {
            add("member", "missing", true, self.chronicle.missing().len() as u64);
            add("link", "up", true, links as u64);
            add("link", "refused", false, stats.refused);
            add("link", "refused_by_peers", false, stats.refused_by_peers);
            add("link", "turned_away", false, stats.turned_away);
            add("link", "retries", false, stats.retries);
            add("link", "dials", false, stats.dials);
            add("link", "frames_dropped", false, stats.dropped);
            add("link", "frames_unreachable", false, stats.unreachable);
            add("link", "gossip_dropped", false, stats.gossip_dropped);
            add("link", "relay_dropped", false, stats.relay_dropped);
            add("lifeline", "up", true, stats.lifelines);
            add("lifeline", "cut", false, stats.lifelines_cut);
            add("lifeline", "refused", false, stats.lifelines_refused);
            add("lifeline", "turned_away", false, stats.lifelines_turned_away);
            add("shortcut", "up", true, stats.shortcuts);
        }
        values
    }

    fn encode_durations(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let durations = [
            (
                "orbweb_gateway_publish_seconds",
                self.gateway.published.read(),
                "Seconds from a client's publication to its answer. Usually below 0.005; seconds while a dead node's \
                 channels get a new owner",
            ),
            (
                "orbweb_gateway_delivery_seconds",
                self.gateway.delivered.read(),
                "Seconds from a publication at any node until this one has written it to its subscribers. Usually \
                 below 0.01. If the clocks of nodes differ, so does this",
            ),
            (
                "orbweb_claim_seconds",
                self.cores.load().counts.claims,
                "Seconds that claims of slots took. Channels of a dead node wait that long; usually below 0.5",
            ),
        ];
        for (name, durations, help) in durations {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
            latency::encode(&durations, metric)?;
        }
        Ok(())
    }
}

/// The version of the program, as a label, so that dashboards show which node runs which.
fn encode_build(encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let protocol = PROTOCOL_MAX.to_string();
    let build = Info::new([("version", env!("CARGO_PKG_VERSION")), ("protocol", &protocol)]);
    let help = "The version of the program, and of the protocol between nodes. Several: an upgrade isn't finished";
    build.encode(encoder.encode_descriptor("orbweb_build", help, None, MetricType::Info)?)
}

/// Seconds until the end of each certificate that comes from a file; negative after it.
fn encode_certificates(
    encoder: &mut DescriptorEncoder<'_>,
    certificates: &[(&str, i64)],
) -> fmt::Result {
    const NAME: &str = "orbweb_link_certificate_seconds_left";
    if certificates.is_empty() {
        return Ok(());
    }
    let help = "Seconds until a certificate that this node shows to others ends. Below some days: renew it";
    let mut family = encoder.encode_descriptor(NAME, help, None, MetricType::Gauge)?;
    for &(certificate, left) in certificates {
        let labels = [("certificate", certificate)];
        ConstGauge::new(left).encode(family.encode_family(&labels)?)?;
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
        for (name, level, value) in self.values() {
            let help = texts::help(name.trim_start_matches(PREFIX));
            if level {
                let gauge = ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
                let kind = gauge.metric_type();
                gauge.encode(encoder.encode_descriptor(&name, &help, None, kind)?)?;
            } else {
                let counter = ConstCounter::new(value);
                let kind = counter.metric_type();
                counter.encode(encoder.encode_descriptor(&name, &help, None, kind)?)?;
            }
        }
        self.encode_durations(&mut encoder)?;
        encode_build(&mut encoder)?;
        let certificates = self.peers.as_ref().map(Peers::certificates).unwrap_or_default();
        encode_certificates(&mut encoder, &certificates)
    }
}
