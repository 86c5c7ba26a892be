//! The link handshake, for both outgoing and incoming QUIC connections. It exchanges and validates the hellos (each
//! node's first frame, with its identity and settings), and decides which of several links to one node name is kept.
//!
//! The node with the smaller id is the *arbiter*. It alone decides which of two connections is kept, after the other
//! node has accepted. So both nodes keep the same one, and the link doesn't flap.
use std::sync::Arc;

use quinn::rustls::pki_types::CertificateDer;
use quinn::{Connection, SendStream, VarInt};
use tracing::Instrument as _;

use super::Mesh;
use super::frames::{FrameReader, WireFrame};
use super::identity::Role;
use super::lanes::{self, LINK_STREAM, LinkStream};
use super::link::{Link, LinkCloseReason};
use super::refusal::{HandshakeError, HandshakeFailure};
use super::registry::InstallOutcome;
use super::tls::CertIdentity;
use orbweb_protocol::link::{
    Accept, CloseCode, Hello, LINK_FRAME_BYTES_MAX, LinkFrame, PROOFS_MAX, Refusal,
};
use orbweb_runtime::log::span;
use orbweb_runtime::tasks;

/// The TLS exporter label for the keying material that the proofs cover (RFC 8446, section 7.5).
const EXPORT_LABEL: &[u8] = b"EXPORTER-orbweb-hello";

/// Runs the handshake on a connection, and starts the resulting link.
pub(super) async fn establish_link(
    mesh: &Arc<Mesh>,
    connection: &Connection,
    role: Role,
) -> Result<Arc<Link>, HandshakeFailure> {
    let mut peer = None;
    let result = Handshake { mesh, connection, role }.run(&mut peer).await;
    result.map_err(|error| {
        // The peer's close reason takes precedence over the errors that the close caused.
        let error = match (error, connection.close_reason()) {
            (HandshakeError::Other(_), Some(reason)) => reason.into(),
            (error, _) => error,
        };
        if let HandshakeError::RefusedByUs(refusal) = &error {
            connection.close(VarInt::from_u32(CloseCode::Refused as u32), &refusal.encode());
        }
        HandshakeFailure { peer, error }
    })
}

struct Handshake<'a> {
    mesh: &'a Arc<Mesh>,
    connection: &'a Connection,
    role: Role,
}

impl Handshake<'_> {
    async fn run(&self, peer: &mut Option<Box<Hello>>) -> Result<Arc<Link>, HandshakeError> {
        let own = self.own_hello()?;
        let mut link_stream = self.exchange_hellos(&own, peer).await?;
        let Some(hello) = peer.as_deref() else { return Err(HandshakeError::TimedOut) };

        let version = self.validate_hello(hello)?;
        self.mesh.check_disk(&own, hello).await?;
        self.mesh.record_addresses(hello);
        if self.role == Role::Dialler {
            // A dual-stack socket reports an IPv4 address in its IPv6 form.
            let mut address = self.connection.remote_address();
            address.set_ip(address.ip().to_canonical());
            self.mesh.check_cluster(address, hello).await?;
        }

        let accept = LinkFrame::Accept(Accept { version });
        let dialled = self.role == Role::Dialler;
        let link = Link::new(hello, version, dialled, self.connection.clone());
        // There is no await between `register` and the spawn, so a registered link always runs.
        let previous = if self.mesh.config.node < hello.node {
            self.read_accept(&mut link_stream, version).await?;
            link.push_link_frame(&accept)
                .map_err(|_| other_error("the backlog is too full for the accept frame"))?;
            self.register(&link, hello, true).await?
        } else {
            self.resolve_name_conflict(hello).await?;
            write_frame(&mut link_stream.send, &accept).await?;
            self.read_accept(&mut link_stream, version).await?;
            self.register(&link, hello, false).await?
        };
        let run = lanes::run(self.mesh.clone(), link.clone(), link_stream, previous);
        let run = run.instrument(span::link(&link.id));
        tasks::spawn_background("link", self.mesh.link_tasks.track_future(run));
        Ok(link)
    }

    fn own_hello(&self) -> Result<Hello, HandshakeError> {
        Ok(self.mesh.hello(self.export_keying_material(self.role)?))
    }

    /// Sends this node's hello and waits for the peer's.
    async fn exchange_hellos(
        &self,
        own: &Hello,
        peer: &mut Option<Box<Hello>>,
    ) -> Result<LinkStream, HandshakeError> {
        let mut send = lanes::open(self.connection, LINK_STREAM).await.map_err(other_error)?;
        write_frame(&mut send, &LinkFrame::Hello(Box::new(own.clone()))).await?;
        let mut stream = self.connection.accept_uni().await?;
        if lanes::first_byte(&mut stream).await.map_err(other_error)? != LINK_STREAM {
            return Err(HandshakeError::Other(
                "the peer's first stream is not the link stream".to_owned(),
            ));
        }
        let mut receive = FrameReader::new(stream, LINK_FRAME_BYTES_MAX);
        let frame = receive.read_frame().await.map_err(other_error)?;
        match LinkFrame::decode(&frame).map_err(other_error)? {
            LinkFrame::Hello(hello) => *peer = Some(hello),
            _ => {
                return Err(HandshakeError::Other(
                    "the peer's first frame is not a hello".to_owned(),
                ));
            }
        }
        Ok(LinkStream { send, receive })
    }

    fn export_keying_material(&self, role: Role) -> Result<[u8; 32], HandshakeError> {
        let mut keying_material = [0; 32];
        self.connection
            .export_keying_material(&mut keying_material, EXPORT_LABEL, role.label())
            .map_err(|_| HandshakeError::Other("can't export TLS keying material".to_owned()))?;
        Ok(keying_material)
    }

    /// Validates everything in a hello that doesn't depend on other links. Returns the negotiated version.
    fn validate_hello(&self, hello: &Hello) -> Result<u16, HandshakeError> {
        let config = &self.mesh.config;
        let refuse = |refusal| Err(HandshakeError::RefusedByUs(refusal));
        let (oldest, newest) = (*config.versions.start(), *config.versions.end());
        let Some(version) = hello.common_version(oldest, newest) else {
            let yours = (hello.version_min, hello.version_max);
            return refuse(Refusal::Version { yours, ours: (oldest, newest) });
        };
        if hello.cluster != config.cluster {
            let (yours, ours) = (hello.cluster.clone(), config.cluster.clone());
            return refuse(Refusal::Cluster { yours, ours });
        }
        let proofs = &hello.proofs[..hello.proofs.len().min(PROOFS_MAX)];
        let keying_material = self.export_keying_material(self.role.opposite())?;
        if !self.mesh.proof_keys.verify(&keying_material, &hello.node, proofs) {
            return refuse(Refusal::Secret);
        }
        let cert_identity = self.peer_identity()?;
        if !cert_identity.matches(&hello.node) {
            let (hello, certificate) = (hello.node.to_string(), cert_identity.to_string());
            return refuse(Refusal::Identity { hello, certificate });
        }
        if hello.slots != config.slots {
            return refuse(Refusal::Slots { yours: hello.slots, ours: config.slots });
        }
        if hello.node.incarnation == config.node.incarnation {
            return refuse(Refusal::SelfDial(hello.node.incarnation));
        }
        if hello.node.name == config.node.name {
            let (theirs, links) = (config.advertise, self.mesh.registry.count() as u32);
            return refuse(Refusal::DuplicateName {
                holder: config.node.clone(),
                yours: hello.advertise,
                theirs,
                age_ms: self.mesh.age_ms(),
                links,
            });
        }
        if hello.advertise == config.advertise {
            let address = config.advertise;
            return refuse(Refusal::Other(format!(
                "both advertise {address}, as containers on different hosts do: set `mesh_advertise` on each node to the address at which the others reach it"
            )));
        }
        Ok(version)
    }

    fn peer_identity(&self) -> Result<CertIdentity, HandshakeError> {
        let identity = self.connection.peer_identity();
        let chain = identity.and_then(|any| any.downcast::<Vec<CertificateDer<'static>>>().ok());
        let leaf = chain.as_ref().and_then(|chain| chain.first());
        let leaf =
            leaf.ok_or_else(|| HandshakeError::Other("the peer sent no certificate".to_owned()))?;
        CertIdentity::from_certificate(leaf)
            .map_err(|error| HandshakeError::RefusedByUs(Refusal::Other(error.to_string())))
    }

    /// Waits for the peer's accept frame, which must name the version that this node chose.
    async fn read_accept(
        &self,
        link_stream: &mut LinkStream,
        ours: u16,
    ) -> Result<(), HandshakeError> {
        let frame = link_stream.receive.read_frame().await.map_err(other_error)?;
        match LinkFrame::decode(&frame).map_err(other_error)? {
            LinkFrame::Accept(Accept { version }) if version == ours => Ok(()),
            LinkFrame::Accept(Accept { version: yours }) => {
                Err(HandshakeError::RefusedByUs(Refusal::Accepted { yours, ours }))
            }
            _ => Err(HandshakeError::Other("the peer's second frame is not an accept".to_owned())),
        }
    }

    /// Refuses the peer if another incarnation with the same name still responds to a ping. If that incarnation doesn't
    /// respond, its link is closed.
    async fn resolve_name_conflict(&self, hello: &Hello) -> Result<(), HandshakeError> {
        let old = self.mesh.registry.by_name(&hello.node.name);
        let Some(old) = old.filter(|old| old.id != hello.node) else { return Ok(()) };
        if old.ping().await {
            return Err(duplicate_name(&old, hello));
        }
        old.close_as_replaced();
        Ok(())
    }

    /// Registers the link, unless there is an earlier link to the same name whose node responds to a ping. Exception:
    /// if both links go to the same node and the peer is the arbiter, it has already decided, and the new link wins.
    async fn register(
        &self,
        link: &Arc<Link>,
        hello: &Hello,
        is_arbiter: bool,
    ) -> Result<Option<Arc<Link>>, HandshakeError> {
        let registry = &self.mesh.registry;
        loop {
            let old = registry.by_name(&link.id.name);
            if let Some(old) = &old {
                let same_node = old.id == link.id;
                if (is_arbiter || !same_node) && old.ping().await {
                    return Err(if same_node {
                        HandshakeError::RefusedByUs(Refusal::AlreadyLinked)
                    } else {
                        duplicate_name(old, hello)
                    });
                }
            }
            match registry.install(link, old.as_ref()) {
                InstallOutcome::Installed(previous) => {
                    self.mesh.mark_linked();
                    if let Some(old) = &old {
                        old.close_as_replaced();
                    }
                    return Ok(previous);
                }
                InstallOutcome::Conflict => {}
                InstallOutcome::Closing => return Err(HandshakeError::Closing),
            }
        }
    }
}

async fn write_frame(stream: &mut SendStream, frame: &LinkFrame) -> Result<(), HandshakeError> {
    let frame = WireFrame::control(frame).map_err(other_error)?;
    let mut chunks = [frame.head, frame.body];
    stream.write_all_chunks(&mut chunks).await.map_err(|e| other_error(LinkCloseReason::from(e)))
}

/// Sends a hello and accepts with the given version, to simulate a node that negotiates incorrectly.
#[cfg(test)]
pub(super) async fn accept_with(
    mesh: &Arc<Mesh>,
    connection: &Connection,
    version: u16,
) -> Result<LinkStream, HandshakeError> {
    let handshake = Handshake { mesh, connection, role: Role::Dialler };
    let mut link_stream = handshake.exchange_hellos(&handshake.own_hello()?, &mut None).await?;
    write_frame(&mut link_stream.send, &LinkFrame::Accept(Accept { version })).await?;
    Ok(link_stream)
}

fn duplicate_name(old: &Link, hello: &Hello) -> HandshakeError {
    HandshakeError::RefusedByUs(Refusal::DuplicateName {
        holder: old.id.clone(),
        yours: hello.advertise,
        theirs: old.address,
        age_ms: old.peer_uptime_ms(),
        links: 1,
    })
}

fn other_error(error: impl ToString) -> HandshakeError {
    HandshakeError::Other(error.to_string())
}
