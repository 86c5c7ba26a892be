//! Relays frames between two nodes that have no link. There is one hop: a relayed frame is never relayed again.
use bytes::Bytes;

use super::Mesh;
use super::frames::WireFrame;
use super::link::Link;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::Lane;

/// The log target of this file; see [`crate::LOG`].
const LOG: &str = "orbweb::peers::relay";

impl Mesh {
    /// Forwards a frame without decoding it, if it comes directly from its origin.
    pub(super) fn relay(
        &self,
        from: &Link,
        lane: Lane,
        to: Incarnation,
        origin: Incarnation,
        frame: Bytes,
    ) {
        let routes = self.registry.routes();
        let link = routes.link(to).filter(|_| origin == from.id.incarnation);
        let pushed = link.map(|link| link.push_relay(lane, WireFrame::relay(to, origin, frame)));
        if !matches!(pushed, Some(Ok(()))) {
            self.counters.relay_dropped.add(1);
            tracing::debug!(target: LOG, from = %from.id, ?to, ?origin, "relay.dropped");
        }
    }
}
