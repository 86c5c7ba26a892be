//! Runs a link from the end of its handshake to its last event. A link has four long-lived QUIC streams in each
//! direction: the link stream (hellos, pings and gossip), and the control, data and bulk lanes. So a backlog, a long
//! snapshot transfer or a slow state machine never delays gossip or a ping. A stuck link blocks no other.
use std::sync::Arc;

use quinn::{Connection, RecvStream, SendStream};
use tokio::task::JoinSet;
use tracing::Instrument as _;

use super::frames::{FrameError, FrameReader, LANE_FRAME_BYTES_MAX, LaneFrame, decode};
use super::link::{LANES, Link, LinkCloseReason};
use super::{Mesh, PeerEvent};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::link::{CloseCode, LinkFrame};
use orbweb_protocol::peer::{Lane, PeerFrame};
use orbweb_protocol::repeated_payload::LastPayload;

/// The log target of this file; see [`crate::LOG`].
const LOG: &str = "orbweb::peers::lanes";
/// The first byte of the link stream. [`LANES`] has those of the other streams.
pub(super) const LINK_STREAM: u8 = 0;

/// Both directions of the link stream, which carried the hellos.
pub(super) struct LinkStream {
    pub(super) send: SendStream,
    pub(super) receive: FrameReader,
}

/// Runs a link until it closes. `previous` is the earlier link to the same name: its `Down` event precedes this link's
/// `Up`. The tasks of the lanes run outside the link's span, because they would enter it for each batch of frames.
pub(super) async fn run(
    mesh: Arc<Mesh>,
    link: Arc<Link>,
    link_stream: LinkStream,
    previous: Option<Arc<Link>>,
) {
    let mut tasks = JoinSet::new();
    let writer = link.clone();
    tasks.spawn(async move {
        Err(writer.link_stream.run(link_stream.send, &writer.counters).await.into())
    });
    let reader = read_link_stream(mesh.clone(), link.clone(), link_stream.receive);
    tasks.spawn(reader.in_current_span());
    let (id, url) = (link.id.clone(), link.url.clone());
    let up = PeerEvent::Up { id, version: link.version, address: link.address, url };
    let announced = tokio::select! {
        announced = announce(&mesh, previous.as_deref(), up) => announced,
        _ = link.connection.closed() => false,
    };
    let reason = if announced {
        mesh.address_cache.insert(link.address, link.id.incarnation);
        tracing::info!(target: LOG, address = %link.address, dialled = link.dialled, "link.up");
        tasks.spawn(write_lanes(link.clone()));
        tasks.spawn(accept_lanes(mesh.clone(), link.clone()));
        first_close_reason(&mut tasks, &link).await
    } else {
        LinkCloseReason::Closed
    };
    let reason = link.local_close_reason().cloned().unwrap_or(reason);
    if let LinkCloseReason::ProtocolViolation(error) = &reason {
        tracing::warn!(target: LOG, error, "link.invalid");
        link.close(CloseCode::Invalid);
    } else {
        link.close(CloseCode::Shutdown);
    }
    tasks.shutdown().await;
    mesh.registry.remove(&link);
    if announced {
        tracing::info!(target: LOG, why = %reason, "link.down");
        let down = PeerEvent::Down { id: link.id.clone(), reason };
        mesh.emit(down).await;
    }
    wait_until_finished(previous.as_deref()).await; // not awaited yet if this link closed before its `Up`
    mesh.registry.forget(&link);
    link.finished.cancel();
}

/// Emits the `Up` event after the previous link's last event. Returns whether it was sent.
async fn announce(mesh: &Mesh, previous: Option<&Link>, up: PeerEvent) -> bool {
    wait_until_finished(previous).await;
    mesh.emit(up).await
}

async fn wait_until_finished(previous: Option<&Link>) {
    if let Some(previous) = previous {
        previous.finished.cancelled().await;
    }
}

/// Waits for the first task to fail and returns its reason. The connection's own close reason takes precedence over a
/// generic error.
async fn first_close_reason(
    tasks: &mut JoinSet<Result<(), LinkCloseReason>>,
    link: &Link,
) -> LinkCloseReason {
    loop {
        let close_reason = match tasks.join_next().await {
            Some(Ok(Ok(()))) => continue,
            Some(Ok(Err(close_reason))) => close_reason,
            Some(Err(error)) => LinkCloseReason::Lost(error.to_string()),
            None => LinkCloseReason::Lost("no stream is left".to_owned()),
        };
        return match (close_reason, link.connection.close_reason()) {
            (LinkCloseReason::Lost(_), Some(reason)) => reason.into(),
            (close_reason, _) => close_reason,
        };
    }
}

/// Opens a stream whose first byte identifies its kind. Control has priority over data, and data over bulk.
pub(super) async fn open(connection: &Connection, kind: u8) -> Result<SendStream, LinkCloseReason> {
    let mut stream = connection.open_uni().await?;
    let priority = 10 * (LANES.len() as i32 - i32::from(kind));
    stream.set_priority(priority).map_err(|e| LinkCloseReason::Lost(e.to_string()))?;
    stream.write_all(&[kind]).await?;
    Ok(stream)
}

async fn write_lanes(link: Arc<Link>) -> Result<(), LinkCloseReason> {
    let mut writers = JoinSet::new();
    for (lane, kind, _) in LANES {
        let stream = open(&link.connection, kind).await?;
        let link = link.clone();
        writers.spawn(async move { Err(link.lane(lane).run(stream, &link.counters).await.into()) });
    }
    Err(first_close_reason(&mut writers, &link).await)
}

/// Reads each lane in its own task, so that a lane that waits for a state machine blocks no other.
async fn accept_lanes(mesh: Arc<Mesh>, link: Arc<Link>) -> Result<(), LinkCloseReason> {
    let mut readers = JoinSet::new();
    let mut seen = [false; LANES.len()];
    loop {
        tokio::select! {
            stream = link.connection.accept_uni() => {
                let mut stream = stream?;
                let kind = first_byte(&mut stream).await?;
                let Some(index) = LANES.iter().position(|(_, k, _)| *k == kind) else {
                    continue; // a kind from a later version: dropping the stream stops it
                };
                if std::mem::replace(&mut seen[index], true) {
                    return Err(LinkCloseReason::ProtocolViolation(format!("a second stream of kind {kind}")));
                }
                readers.spawn(read_lane(mesh.clone(), link.clone(), LANES[index].0, stream));
            }
            close_reason = first_close_reason(&mut readers, &link), if !readers.is_empty() => return Err(close_reason),
        }
    }
}

pub(super) async fn first_byte(stream: &mut RecvStream) -> Result<u8, FrameError> {
    let mut byte = [0];
    match stream.read(&mut byte).await? {
        Some(_) => Ok(byte[0]),
        None => Err(FrameError::StreamClosed),
    }
}

async fn read_lane(
    mesh: Arc<Mesh>,
    link: Arc<Link>,
    lane: Lane,
    stream: RecvStream,
) -> Result<(), LinkCloseReason> {
    let mut reader = FrameReader::new(stream, LANE_FRAME_BYTES_MAX);
    let (mut payloads, mut last_payload) = (Vec::new(), LastPayload::default());
    loop {
        reader.read_batch(&mut payloads).await?;
        link.record_received(&payloads);
        let mut direct = Vec::with_capacity(payloads.len());
        let mut relayed: Vec<(Incarnation, Vec<PeerFrame>)> = Vec::new();
        for payload in payloads.drain(..) {
            match LaneFrame::parse(payload, &mut last_payload)? {
                LaneFrame::Direct(frame) => direct.push(frame),
                LaneFrame::Relay { to, origin, frame } if to == mesh.incarnation() => {
                    let frame = decode(&frame)?;
                    match relayed.iter_mut().find(|(from, _)| *from == origin) {
                        Some((_, frames)) => frames.push(frame),
                        None => relayed.push((origin, vec![frame])),
                    }
                }
                LaneFrame::Relay { to, origin, frame } => {
                    mesh.relay(&link, lane, to, origin, frame);
                }
            }
        }
        if !direct.is_empty() {
            mesh.emit(PeerEvent::Frames { from: link.id.incarnation, frames: direct }).await;
        }
        for (from, frames) in relayed {
            mesh.emit(PeerEvent::Frames { from, frames }).await;
        }
    }
}

/// Reads pings, pongs and gossip. Never waits for a state machine, so that a busy node still responds.
async fn read_link_stream(
    mesh: Arc<Mesh>,
    link: Arc<Link>,
    mut reader: FrameReader,
) -> Result<(), LinkCloseReason> {
    let mut payloads = Vec::new();
    loop {
        reader.read_batch(&mut payloads).await?;
        link.record_received(&payloads);
        for payload in payloads.drain(..) {
            match LinkFrame::decode(&payload) {
                Ok(LinkFrame::Ping { number }) => {
                    // If the backlog is too full for a pong, the link is stuck anyway.
                    let _ = link.push_link_frame(&LinkFrame::Pong { number });
                }
                Ok(LinkFrame::Pong { number }) => {
                    link.pongs.send_modify(|pong| *pong = number.max(*pong));
                }
                Ok(LinkFrame::Gossip(message)) => mesh.handle_gossip(link.address, message),
                Ok(LinkFrame::Hello(_) | LinkFrame::Accept(_)) => {
                    return Err(LinkCloseReason::ProtocolViolation("a second hello".to_owned()));
                }
                Err(error) => {
                    tracing::debug!(target: LOG, %error, "link.unknown_frame")
                }
            }
        }
    }
}
