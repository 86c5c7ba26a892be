//! Prometheus metrics of the ports, labelled by protocol. Protocols without a listener are omitted.
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use super::{PortProtocol, Ports};
use orbweb_runtime::tasks::lock;

#[derive(Debug, Default)]
pub(super) struct ProtocolMetrics {
    pub(super) is_listening: AtomicBool,
    pub(super) connections: AtomicU64,
    pub(super) commands: AtomicU64,
    refusals: Mutex<BTreeMap<&'static str, u64>>,
}

impl ProtocolMetrics {
    pub(super) fn count_refusal(&self, reason: &'static str) {
        *lock(&self.refusals).entry(reason).or_default() += 1;
    }
}

impl Ports {
    /// The number of refused connections and commands of a protocol since startup, by reason.
    pub fn refusals(&self, protocol: PortProtocol) -> BTreeMap<&'static str, u64> {
        lock(&self.metrics(protocol).refusals).clone()
    }
}

impl Collector for Ports {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        if self.protocols().next().is_none() {
            return Ok(());
        }
        let help = "Open connections from application processes. New ones are refused at `connections_max`";
        let mut family =
            encoder.encode_descriptor("orbweb_port_connections", help, None, MetricType::Gauge)?;
        for protocol in self.protocols() {
            let count = i64::try_from(self.connection_count(protocol)).unwrap_or(i64::MAX);
            ConstGauge::new(count)
                .encode(family.encode_family(&[("protocol", protocol.name())])?)?;
        }
        let help = "Commands received from application processes";
        let mut family =
            encoder.encode_descriptor("orbweb_port_commands", help, None, MetricType::Counter)?;
        for protocol in self.protocols() {
            let labels = [("protocol", protocol.name())];
            ConstCounter::new(self.command_count(protocol))
                .encode(family.encode_family(&labels)?)?;
        }
        let help = "Refused connections and commands of application processes. The log has details";
        let mut family =
            encoder.encode_descriptor("orbweb_port_refusals", help, None, MetricType::Counter)?;
        for protocol in self.protocols() {
            for (reason, count) in self.refusals(protocol) {
                let labels = [("protocol", protocol.name()), ("reason", reason)];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}
