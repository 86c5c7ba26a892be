//! The metrics of this frontend.
use orbweb_runtime::metrics::Gauge;

orbweb_runtime::metrics! {
    /// The counts that the node reports for GatewayWorker applications.
    #[derive(Debug, Default)]
    pub struct GatewayWorkerStats {
        /// clients of GatewayWorker applications that are connected to this node, on all listeners
        "orbweb_gatewayworker_clients" => pub clients: Gauge,
    }
}
