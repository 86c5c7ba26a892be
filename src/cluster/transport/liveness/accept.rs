//! The listener for liveness connections. A dialler must authenticate in time and stay within the per-source limits, or
//! its connection is closed. Only connections from linked nodes are kept open, one for each node.
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tracing::Instrument as _;

use super::auth::{self, AuthenticatedDialler, Purpose};
use super::{AUTH_TIMEOUT, Liveness, monitor};
use crate::identity::Role;
use crate::limiter::Permit;
use orbweb_protocol::ids::Incarnation;
use orbweb_runtime::log::span;

/// The log target of this file; see [`crate::LOG`].
const LOG: &str = "orbweb::peers::lifeline::accept";
/// Backoff after a failed accept, for example when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Accepts connections until it is cancelled.
pub(super) async fn accept(liveness: Arc<Liveness>, listener: TcpListener) {
    loop {
        match listener.accept().await {
            Ok((stream, from)) => admit(&liveness, stream, from.ip()),
            Err(error) => {
                tracing::debug!(target: LOG, %error, "lifeline.not_accepted");
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

fn admit(liveness: &Arc<Liveness>, stream: TcpStream, from: IpAddr) {
    let mesh = &liveness.mesh;
    let Some(permit) = liveness.limiter.try_acquire(from) else {
        mesh.counters.liveness_throttled.add(1);
        return;
    };
    let task = handle_incoming(liveness.clone(), stream, from, permit);
    mesh.spawn_connection_task(task);
}

async fn handle_incoming(
    liveness: Arc<Liveness>,
    mut stream: TcpStream,
    from: IpAddr,
    permit: Permit,
) {
    let local_node = &liveness.mesh.config.node;
    let decide = |dialler: &AuthenticatedDialler| liveness.purpose_for(dialler);
    let handshake = auth::authenticate_as_acceptor(&mut stream, &liveness.keys, local_node, decide);
    match timeout(AUTH_TIMEOUT, handshake).await {
        Ok(Ok((dialler, Purpose::Liveness))) => {
            drop(permit);
            if let Some(address) = liveness.address(&dialler.node) {
                let span = span::link(&dialler.node);
                monitor(&liveness, stream, &dialler.node, address).instrument(span).await;
            }
        }
        Ok(Ok((_, Purpose::Probe))) => {}
        Ok(Ok((dialler, Purpose::DirectLink))) => {
            let Some(factory) = &liveness.direct_links else { return };
            let span = span::link(&dialler.node);
            let established =
                factory.establish(&liveness.mesh, stream, Role::Acceptor, &dialler.node);
            if let Err(error) = established.instrument(span.clone()).await {
                tracing::debug!(target: LOG, parent: &span, %from, %error, "shortcut.not_made");
            }
            drop(permit);
        }
        failed => {
            drop(stream);
            tracing::debug!(target: LOG, %from, ?failed, "lifeline.refused");
            liveness.mesh.counters.liveness_refused.add(1);
            permit.hold_for_cooldown().await;
        }
    }
}

impl Liveness {
    /// Decides the purpose of a connection. It is kept open only if a linked node dialled this very incarnation.
    fn purpose_for(&self, dialler: &AuthenticatedDialler) -> Purpose {
        let known =
            self.address(&dialler.node).is_some() && dialler.expected == self.mesh.config.node;
        match dialler.purpose {
            Purpose::Liveness if known && !self.mesh.liveness.is_full() => Purpose::Liveness,
            Purpose::DirectLink if known && self.wants_direct_link(dialler.node.incarnation) => {
                Purpose::DirectLink
            }
            _ => Purpose::Probe,
        }
    }

    fn wants_direct_link(&self, peer: Incarnation) -> bool {
        self.direct_links.as_ref().is_some_and(|factory| factory.wants(peer))
    }
}
