//! Prometheus metrics of the ports, labelled by protocol. Protocols without a listener are omitted.
use super::{PortProtocol, Ports};
use orbweb_runtime::metrics::{Encoder, Metrics, counter, gauge, labelled};

impl Metrics for Ports {
    fn encode(&self, encoder: &mut Encoder<'_>) {
        if self.protocols().next().is_none() {
            return;
        }
        let labels = |protocol: PortProtocol| [("protocol", protocol.name())];
        let connections = self.protocols().map(|it| (labels(it), gauge(self.connection_count(it))));
        let commands = self.protocols().map(|it| (labels(it), counter(self.command_count(it))));
        let refusals = self.protocols().flat_map(|protocol| {
            self.refusals(protocol).into_iter().map(move |(reason, count)| {
                ([("protocol", protocol.name()), ("reason", reason)], counter(count))
            })
        });
        orbweb_runtime::metrics! { encoder,
            /// Open connections from application processes. New ones are refused at `connections_max`
            "orbweb_port_connections" => labelled(connections),
            /// Commands received from application processes
            "orbweb_port_commands" => labelled(commands),
            /// Refused connections and commands of application processes. The log has details
            "orbweb_port_refusals" => labelled(refusals),
        }
    }
}
