//! The metrics of the bus. Its counters are plain integers, which the lock of its state protects.
use super::Bus;
use orbweb_runtime::metrics::{Encoder, Metrics, counter, gauge};

impl Metrics for Bus {
    fn encode(&self, encoder: &mut Encoder<'_>) {
        let state = self.state();
        let (router, queues) = (&state.router, &state.queues);
        let unshared = state.bridge.as_ref().map_or(0, |bridge| bridge.unshared);
        orbweb_runtime::metrics! { encoder,
            /// messages published by processes on this node
            "orbweb_bus_published" => counter(router.published),
            /// messages queued for subscribers on this node
            "orbweb_bus_delivered" => counter(queues.delivered),
            /// subscribers that were disconnected because they would have missed messages
            "orbweb_bus_cut_off" => counter(queues.disconnected),
            /// how often this node dropped its backlog for a stalled or missing peer
            "orbweb_bus_given_up" => counter(router.backlog_drops),
            /// messages in the shared namespace that could not be published to a channel
            "orbweb_bus_unshared" => counter(unshared),
            /// subscriptions of processes on this node
            "orbweb_bus_subscriptions" => gauge(router.subscription_count()),
            /// bytes of bus messages that peers haven't acknowledged
            "orbweb_bus_waiting_bytes" => gauge(router.unacked_bytes()),
        }
    }
}
