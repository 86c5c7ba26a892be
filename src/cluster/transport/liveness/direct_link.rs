//! Direct links: TLS-over-TCP connections between two nodes, in addition to their QUIC link. A thread that exchanges
//! many small packets with its counterpart on another node owns the socket itself. Such a packet wakes no other thread,
//! and needs no acknowledgement datagram. On a QUIC link, both cost more than the packet does.
//!
//! The node that dials the liveness connection also dials the direct link, at the same port. Links don't depend on it:
//! where TCP is blocked, there is no direct link, and the QUIC link carries everything.
mod codec;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
#[cfg(target_os = "linux")]
use std::time::Duration;

use rustls::Connection;
use rustls::pki_types::{InvalidDnsNameError, ServerName};
#[cfg(target_os = "linux")]
use socket2::SockRef;
use thiserror::Error;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::auth::{PROOF_BYTES, Purpose};
use super::probe::{self, ConnectError};
use super::{AUTH_TIMEOUT, Liveness, enable_keepalive};
use crate::Mesh;
use crate::dial::DialBackoff;
use crate::identity::{ProofKeys, Role};
use crate::tls::{CertIdentity, TlsError};
pub use codec::DirectLinkCodec;
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::link::PROOFS_MAX;

/// The log target of this file; see [`crate::LOG`].
const LOG: &str = "orbweb::peers::lifeline::shortcut";
/// The TLS exporter label for the keying material that the proofs cover (RFC 8446, section 7.5).
const EXPORT_LABEL: &[u8] = b"EXPORTER-orbweb-shortcut";
/// The connection is closed if sent data stays unacknowledged for this long.
#[cfg(target_os = "linux")]
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of the read buffer until the peer has authenticated.
const READ_BYTES: usize = 4096;

/// A newly established direct link. It replaces an earlier one to the same node.
#[derive(Debug)]
pub struct DirectLink {
    /// The node at the other end.
    pub node: Incarnation,
    /// The non-blocking socket.
    pub socket: std::net::TcpStream,
    /// Encrypts and decrypts the packets. When it is dropped, a new direct link is established.
    pub codec: DirectLinkCodec,
}

/// Which direct links a node wants, and where they are delivered.
#[derive(Debug)]
pub struct DirectLinkConfig {
    /// The peers to connect to. A peer must want the direct link, too.
    pub peers: watch::Receiver<BTreeSet<Incarnation>>,
    /// Receives each newly established direct link.
    pub established: mpsc::Sender<DirectLink>,
}

/// Establishes direct links.
pub(super) struct DirectLinkFactory {
    config: DirectLinkConfig,
    keys: ProofKeys,
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    server_name: ServerName<'static>,
}

/// Why a direct link could not be established.
#[derive(Debug, Error)]
pub(super) enum DirectLinkError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("the peer declined the direct link")]
    Declined,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("can't export TLS keying material: {0}")]
    Tls(#[from] rustls::Error),
    #[error(transparent)]
    Certificate(#[from] TlsError),
    #[error("the peer's certificate or proof is invalid")]
    Unauthenticated,
    #[error("authentication timed out")]
    TimedOut,
}

/// Resolves when the direct link is closed.
type CloseSignal = oneshot::Receiver<Infallible>;

impl DirectLinkFactory {
    pub(super) fn new(
        mesh: &Mesh,
        link_config: DirectLinkConfig,
    ) -> Result<Self, InvalidDnsNameError> {
        let (config, tls) = (&mesh.config, &mesh.tls);
        Ok(Self {
            config: link_config,
            keys: ProofKeys::new(&config.credentials, "shortcut proof", &config.cluster),
            acceptor: Arc::new(tls.server.clone()).into(),
            connector: Arc::new(tls.client.clone()).into(),
            server_name: tls.server_name.clone().try_into()?,
        })
    }

    pub(super) fn wants(&self, node: Incarnation) -> bool {
        self.config.peers.borrow().contains(&node)
    }

    /// Upgrades a connection that was authenticated for this purpose to a direct link.
    pub(super) async fn establish(
        &self,
        mesh: &Mesh,
        stream: TcpStream,
        role: Role,
        peer: &NodeId,
    ) -> Result<CloseSignal, DirectLinkError> {
        let (close_sender, closed) = oneshot::channel();
        let link_ref = mesh.direct_link_refs.clone();
        let handshake = async {
            let (mut stream, session) = self.tls_handshake(stream, role).await?;
            let keying_material = [role, role.opposite()].map(|role| {
                session.export_keying_material([0; 32], EXPORT_LABEL, Some(role.label()))
            });
            let certificate = session.peer_certificates().and_then(|chain| chain.first());
            let cert_identity = CertIdentity::from_certificate(
                certificate.ok_or(DirectLinkError::Unauthenticated)?,
            )?;
            let [local_material, peer_material] = keying_material;
            let mut codec =
                DirectLinkCodec::new(session, PROOFS_MAX * PROOF_BYTES, close_sender, link_ref);
            // The proofs are bound to this TLS session, which rules out a man in the middle.
            let proofs = self.keys.prove(&local_material?, &mesh.config.node).concat();
            stream.write_all(&codec.encrypt(&proofs)?).await?;
            let proofs = read_first_packet(&mut stream, &mut codec).await?;
            let proofs: Vec<_> = proofs
                .chunks(PROOF_BYTES)
                .take(PROOFS_MAX)
                .map(|it| proofs.slice_ref(it))
                .collect();
            match cert_identity.matches(peer) && self.keys.verify(&peer_material?, peer, &proofs) {
                true => {
                    codec.set_authenticated();
                    Ok((stream.into_std()?, codec))
                }
                false => Err(DirectLinkError::Unauthenticated),
            }
        };
        let (socket, codec) =
            timeout(AUTH_TIMEOUT, handshake).await.unwrap_or(Err(DirectLinkError::TimedOut))?;
        tracing::debug!(target: LOG, "shortcut.up");
        // If the receiver is full or gone, the direct link is closed here.
        let _dropped =
            self.config.established.try_send(DirectLink { node: peer.incarnation, socket, codec });
        Ok(closed)
    }

    async fn tls_handshake(
        &self,
        stream: TcpStream,
        role: Role,
    ) -> io::Result<(TcpStream, Connection)> {
        stream.set_nodelay(true)?;
        enable_keepalive(&stream)?;
        // Otherwise the kernel would retransmit for a quarter of an hour.
        #[cfg(target_os = "linux")]
        SockRef::from(&stream).set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))?;
        Ok(match role {
            Role::Dialler => {
                let connected = self.connector.connect(self.server_name.clone(), stream).await?;
                let (stream, session) = connected.into_inner();
                (stream, session.into())
            }
            Role::Acceptor => {
                let (stream, session) = self.acceptor.accept(stream).await?.into_inner();
                (stream, session.into())
            }
        })
    }
}

async fn read_first_packet(
    stream: &mut TcpStream,
    codec: &mut DirectLinkCodec,
) -> io::Result<bytes::Bytes> {
    let mut ciphertext = [0; READ_BYTES];
    let mut length = 0;
    loop {
        codec.decrypt(&ciphertext[..length])?;
        if let Some(packet) = codec.next_packet()? {
            return Ok(packet);
        }
        length = stream.read(&mut ciphertext).await?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Maintains a direct link to a node that this one dials, for as long as both want it. Never returns.
pub(super) async fn maintain(liveness: &Liveness, peer: &NodeId, address: SocketAddr) {
    let Some(factory) = &liveness.direct_links else { return pending().await };
    let mut wanted_peers = factory.config.peers.clone();
    let mut backoff = DialBackoff::default();
    loop {
        if wanted_peers.wait_for(|nodes| nodes.contains(&peer.incarnation)).await.is_err() {
            return pending().await;
        }
        match dial(liveness, factory, peer, address).await {
            Ok(closed) => {
                let connected_at = Instant::now();
                let _closed = closed.await;
                backoff.record_close(connected_at.elapsed());
            }
            Err(error) => {
                tracing::debug!(target: LOG, %address, %error, "shortcut.not_made");
                backoff.record_failure();
            }
        }
        sleep(backoff.delay()).await;
    }
}

async fn dial(
    liveness: &Liveness,
    factory: &DirectLinkFactory,
    peer: &NodeId,
    address: SocketAddr,
) -> Result<CloseSignal, DirectLinkError> {
    let connection = probe::connect(liveness, address, peer, Purpose::DirectLink).await?;
    if connection.node != *peer || connection.purpose != Purpose::DirectLink {
        return Err(DirectLinkError::Declined);
    }
    factory.establish(&liveness.mesh, connection.stream, Role::Dialler, peer).await
}
