//! Forwards client commands to the node that has the client's connection, and relays that node's acknowledgements. Also
//! transports the messages between nodes that serve GatewayWorker applications.
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use bytes::Bytes;
use tokio::time::timeout;

use super::shared::SharedHandles;
use orbweb_client::bus::Bus;
use orbweb_gateway::{CommandForwarder, CommandSink, ForwardedCommands};
use orbweb_gatewayworker::{EnvelopeHandler, NodeTransport};
use orbweb_members::serving::Serving;
use orbweb_members::state::ClusterState;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Lane, PeerFrame};
use orbweb_runtime::pending_calls::{PeerCaller, PendingCalls};
use orbweb_transport::{Peers, SendOutcome};

/// The timeout for the other node's acknowledgement. That node only has to pass the commands on.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of forwarded requests that wait for an acknowledgement.
const PENDING_MAX: usize = 8192;

/// The handlers for messages that other nodes send to this one.
pub(super) struct InboundHandlers {
    /// Handles forwarded client commands.
    pub(super) gateway: CommandSink,
    /// `None` if this node doesn't serve GatewayWorker applications.
    pub(super) gatewayworker: Option<EnvelopeHandler>,
    /// Handles messages between application processes.
    pub(super) bus: Bus,
}

/// Sends forwarded commands and GatewayWorker messages over the links, and tracks the pending acknowledgements.
pub(super) struct Forwarder {
    local_node: Incarnation,
    peers: Option<Peers>,
    cluster_state: Arc<ArcSwap<ClusterState>>,
    pending: PendingCalls<PeerCaller<bool>>,
}

impl Forwarder {
    pub(super) fn new(shared: &SharedHandles, peers: Option<Peers>) -> Self {
        Self {
            local_node: shared.id.incarnation,
            peers,
            cluster_state: shared.cluster_state.clone(),
            pending: PendingCalls::with_random_ids(PENDING_MAX),
        }
    }

    /// Handles a node's acknowledgement of forwarded commands.
    pub(super) fn handle_ack(&self, from: Incarnation, request_id: u64, accepted: bool) {
        self.pending.callers().complete_from(from, request_id, accepted);
    }

    /// Passes forwarded commands to the gateway, and reports to the sending node whether they were accepted.
    pub(super) fn handle_forwarded(
        &self,
        from: Incarnation,
        request_id: u64,
        forwarded: ForwardedCommands,
        handlers: &InboundHandlers,
    ) {
        let Some(peers) = self.peers.clone() else { return };
        let send_ack = Box::new(move |accepted| {
            let frame = PeerFrame::CommandsForwarded { number: request_id, accepted };
            if let Err(error) = peers.send(&[from], Lane::Data, &frame) {
                tracing::error!(%error, "frame.not_encoded");
            }
        });
        (handlers.gateway)(forwarded, send_ack);
    }
}

impl NodeTransport for Forwarder {
    fn send(&self, to: Incarnation, envelope: Bytes) -> bool {
        let sent = self.peers.as_ref().map(|peers| {
            peers.send(&[to], Lane::Data, &PeerFrame::GatewayWorker { packet: envelope })
        });
        match sent {
            Some(Ok(outcomes)) => outcomes.iter().all(was_sent),
            Some(Err(error)) => {
                tracing::error!(%error, "frame.not_encoded");
                false
            }
            None => false,
        }
    }

    fn is_serving(&self) -> bool {
        self.cluster_state.load().serving != Serving::No
    }
}

fn was_sent(outcome: &SendOutcome) -> bool {
    matches!(outcome, SendOutcome::Queued | SendOutcome::Relayed)
}

#[async_trait]
impl CommandForwarder for Forwarder {
    fn local_node(&self) -> Incarnation {
        self.local_node
    }

    async fn forward(&self, to: Incarnation, forwarded: ForwardedCommands) -> Option<bool> {
        let cluster_state = self.cluster_state.load_full();
        let Some(peers) = self.peers.as_ref().filter(|_| cluster_state.is_live(to)) else {
            return Some(false);
        };
        let (caller, ack) = PeerCaller::new(to);
        let call = self.pending.register(caller)?;
        let ForwardedCommands { client, session, commands } = forwarded;
        let frame = PeerFrame::ForwardCommands { number: call.id(), client, session, commands };
        let sent = peers.send(&[to], Lane::Data, &frame);
        let sent = sent.is_ok_and(|outcomes| outcomes.iter().all(was_sent));
        match sent {
            true => timeout(ACK_TIMEOUT, ack).await.ok().and_then(Result::ok),
            false => None,
        }
    }
}
