//! Prometheus metrics of the bus.
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use super::Bus;

/// The Prometheus collector for the bus.
#[derive(Debug)]
pub struct BusMetrics(pub Bus);

impl Collector for BusMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let state = self.0.state();
        let (stats, delivered, disconnected) =
            (state.router.stats(), state.queues.delivered, state.queues.disconnected);
        let unshared = state.bridge.as_ref().map_or(0, |bridge| bridge.unshared);
        drop(state);
        let counters = [
            (
                "orbweb_bus_published",
                "messages published by processes on this node",
                stats.published,
            ),
            ("orbweb_bus_delivered", "messages queued for subscribers on this node", delivered),
            (
                "orbweb_bus_cut_off",
                "subscribers that were disconnected because they would have missed messages",
                disconnected,
            ),
            (
                "orbweb_bus_given_up",
                "how often this node dropped its backlog for a stalled or missing peer",
                stats.backlog_drops,
            ),
            (
                "orbweb_bus_unshared",
                "messages in the shared namespace that could not be published to a channel",
                unshared,
            ),
        ];
        for (name, help, value) in counters {
            let counter = ConstCounter::new(value);
            counter.encode(encoder.encode_descriptor(
                name,
                help,
                None,
                counter.metric_type(),
            )?)?;
        }
        let gauges = [
            (
                "orbweb_bus_subscriptions",
                "subscriptions of processes on this node",
                stats.subscriptions,
            ),
            (
                "orbweb_bus_waiting_bytes",
                "bytes of bus messages that peers haven't acknowledged",
                stats.unacked_bytes,
            ),
        ];
        for (name, help, value) in gauges {
            let gauge = ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}
