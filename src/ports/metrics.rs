//! The metrics of the ports, by protocol. A protocol without a port has none.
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
use crate::tasks::lock;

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
    /// The refused connections and commands of a protocol since the start, by reason.
    pub fn refusals(&self, protocol: PortProtocol) -> BTreeMap<&'static str, u64> {
        lock(&self.metrics(protocol).refusals).clone()
    }
}

impl Collector for Ports {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        if self.protocols().next().is_none() {
            return Ok(());
        }
        let help = "Connections of your processes. At `connections_max`, new ones are refused";
        let mut family =
            encoder.encode_descriptor("orbweb_port_connections", help, None, MetricType::Gauge)?;
        for protocol in self.protocols() {
            let count = i64::try_from(self.connection_count(protocol)).unwrap_or(i64::MAX);
            ConstGauge::new(count)
                .encode(family.encode_family(&[("protocol", protocol.name())])?)?;
        }
        let help = "Commands that your processes have sent";
        let mut family =
            encoder.encode_descriptor("orbweb_port_commands", help, None, MetricType::Counter)?;
        for protocol in self.protocols() {
            let labels = [("protocol", protocol.name())];
            ConstCounter::new(self.command_count(protocol))
                .encode(family.encode_family(&labels)?)?;
        }
        let help = "Connections and commands of your processes that were refused. The log says why";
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
