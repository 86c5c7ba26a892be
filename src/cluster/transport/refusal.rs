//! Handshake errors: why a connection didn't become a link, which node is notified, and whether the error is fatal for
//! this node. Called after every failed handshake; it closes nothing itself.
use std::net::SocketAddr;

use quinn::{ConnectionError, VarInt};
use rustls::AlertDescription;
use thiserror::Error;

use super::identity::{CertError, Role};
use super::limiter::RefusalKind;
use super::{Mesh, PeerEvent, PeersConfig};
use orbweb_protocol::ids::NodeId;
use orbweb_protocol::link::{CloseCode, Hello, Refusal};

/// The log target of this file; see [`crate::LOG`].
const LOG: &str = "orbweb::peers::refusal";
/// Processes whose uptimes differ by less count as started simultaneously. A hello travels in less time, and nobody
/// starts a second node by mistake that quickly.
const SIMULTANEOUS_START_MS: u64 = 250;
/// The first of QUIC's 256 codes for TLS alerts (RFC 9001, section 4.8).
const TLS_ALERT_BASE: u64 = 0x100;

/// Why a connection didn't become a link.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub(super) enum HandshakeError {
    /// This node refuses the peer, and sends it the reason.
    #[error("refused: {0}")]
    RefusedByUs(Refusal),
    /// The peer refuses this node.
    #[error("refused by the peer: {0}")]
    RefusedByPeer(Refusal),
    /// One node rejects the other's certificate.
    #[error("the certificate {cert_error}")]
    BadCertificate {
        /// Whether this node is the one that rejects.
        by_us: bool,
        /// The problem with the certificate.
        cert_error: CertError,
    },
    /// The handshake timed out.
    #[error("the handshake timed out")]
    TimedOut,
    /// This node is closing.
    #[error("this node is closing")]
    Closing,
    /// The connection failed, or the peer violated the protocol.
    #[error("{0}")]
    Other(String),
}

impl From<ConnectionError> for HandshakeError {
    fn from(error: ConnectionError) -> Self {
        let refused = match &error {
            ConnectionError::TransportError(e) => {
                Self::from_tls_alert(e.code.into(), &e.reason, true)
            }
            ConnectionError::ConnectionClosed(e) => Self::from_tls_alert(
                e.error_code.into(),
                &String::from_utf8_lossy(&e.reason),
                false,
            ),
            ConnectionError::ApplicationClosed(close)
                if close.error_code == VarInt::from_u32(CloseCode::Refused as u32) =>
            {
                Some(Self::RefusedByPeer(Refusal::decode(&close.reason)))
            }
            _ => None,
        };
        refused.unwrap_or_else(|| Self::Other(error.to_string()))
    }
}

impl HandshakeError {
    /// Converts QUIC's error code for a TLS alert, and its reason phrase.
    fn from_tls_alert(code: u64, text: &str, by_us: bool) -> Option<Self> {
        let alert = code.checked_sub(TLS_ALERT_BASE).and_then(|alert| u8::try_from(alert).ok())?;
        let alert = AlertDescription::from(alert);
        if let Some(cert_error) = CertError::from_alert(alert, text) {
            return Some(Self::BadCertificate { by_us, cert_error });
        }
        let refusal = Refusal::Other(match alert {
            AlertDescription::NoApplicationProtocol => "no common link protocol version".to_owned(),
            alert => format!("the TLS handshake failed with the alert {alert:?}"),
        });
        Some(if by_us { Self::RefusedByUs(refusal) } else { Self::RefusedByPeer(refusal) })
    }

    fn kind(&self, refusal: &Refusal) -> RefusalKind {
        let cert_error = match self {
            Self::BadCertificate { cert_error, .. } => Some(cert_error),
            _ => None,
        };
        RefusalKind::new(refusal, cert_error)
    }

    /// Returns the refusal, whether this node refused, and the text for the log. `None` if neither node refused.
    pub(super) fn refusal(&self, config: &PeersConfig) -> Option<(Refusal, bool, String)> {
        let (refusal, by_us) = match self {
            Self::RefusedByUs(refusal) => (refusal.clone(), true),
            Self::RefusedByPeer(refusal) => (refusal.clone(), false),
            Self::BadCertificate { by_us, cert_error: CertError::UnknownCa } => {
                let text = match config.credentials.operator {
                    Some(_) => format!("your certificate {}", CertError::UnknownCa),
                    None => "your secret is not ours, or only one of us has `tls.ca`".to_owned(),
                };
                return Some((Refusal::Secret, *by_us, text));
            }
            Self::BadCertificate { by_us, cert_error } => {
                (Refusal::Other(format!("your certificate {cert_error}")), *by_us)
            }
            Self::TimedOut | Self::Closing | Self::Other(_) => return None,
        };
        let text = refusal.to_string();
        Some((refusal, by_us, text))
    }
}

/// A failed handshake: the peer's hello, if it arrived, and the error.
pub(super) struct HandshakeFailure {
    pub(super) peer: Option<Box<Hello>>,
    pub(super) error: HandshakeError,
}

/// Counts a failure and logs it once for each source. Emits an event if this node is the one that was refused.
pub(super) async fn report(
    mesh: &Mesh,
    role: Role,
    address: SocketAddr,
    failure: &HandshakeFailure,
) {
    let peer = failure.peer.as_ref().map(|hello| hello.node.to_string()).unwrap_or_default();
    let Some((refusal, by_us, text)) = failure.error.refusal(&mesh.config) else {
        tracing::debug!(target: LOG, %address, peer, error = %failure.error, "link.failed");
        return;
    };
    if matches!(refusal, Refusal::AlreadyLinked | Refusal::SelfDial(_)) {
        tracing::debug!(target: LOG, %address, peer, reason = %refusal, "link.not_needed");
        return;
    }
    // A dialler from another cluster rejects this node's certificate before it presents its own. It still counts as
    // refused by this node.
    if by_us || role == Role::Acceptor {
        mesh.counters.refused.add(1);
    } else {
        mesh.counters.refused_by_peers.add(1);
    }
    // An incoming connection has an arbitrary source port, so the port is ignored. A target's port is significant.
    let source = match role {
        Role::Dialler => address,
        Role::Acceptor => SocketAddr::new(address.ip(), 0),
    };
    if mesh.refusal_log.is_new(source, failure.error.kind(&refusal)) {
        tracing::warn!(target: LOG, %address, peer, by_us, reason = %text, "link.refused");
    }
    let reason = if by_us { mesh.mirror(failure, &refusal) } else { refusal };
    let fatal = mesh.is_fatal(role, &reason);
    let affects_this_node = role == Role::Dialler && !(by_us && is_duplicate_name(&reason));
    if fatal || affects_this_node {
        mesh.emit(PeerEvent::Refused { by: address, reason, fatal }).await;
    }
}

fn is_duplicate_name(reason: &Refusal) -> bool {
    matches!(reason, Refusal::DuplicateName { .. })
}

impl Mesh {
    /// Whether a refusal means that this node can never join. Either another node has priority for its name or disk, or this
    /// node dialled a cluster with a different configuration before it ever had a link.
    pub(super) fn is_fatal(&self, role: Role, refusal: &Refusal) -> bool {
        match refusal {
            Refusal::DuplicateName { holder, age_ms, links, .. } => {
                holder.name == self.config.node.name && self.yields_name(holder, *age_ms, *links)
            }
            Refusal::CopiedDisk { copy, .. } => *copy == self.config.node,
            Refusal::Version { .. } | Refusal::Cluster { .. } | Refusal::Slots { .. } => {
                role == Role::Dialler && !self.was_linked()
            }
            _ => false,
        }
    }

    /// Whether this node must yield its name to `holder`, another process with that name and an uptime of `age_ms`. If
    /// only one of the two has links, that one wins. Otherwise the older one wins. If both started simultaneously, the
    /// larger incarnation wins.
    fn yields_name(&self, holder: &NodeId, age_ms: u64, links: u32) -> bool {
        let (has_links, holder_has_links) = (self.registry.count() > 0, links > 0);
        if has_links != holder_has_links {
            return holder_has_links;
        }
        let age = self.age_ms();
        if age.abs_diff(age_ms) >= SIMULTANEOUS_START_MS {
            return age < age_ms;
        }
        self.config.node.incarnation < holder.incarnation
    }

    /// Converts this node's refusal into the one that the peer would send. A mismatch is symmetric, and the joining
    /// node must learn of it, whichever node detects it first.
    fn mirror(&self, failure: &HandshakeFailure, refusal: &Refusal) -> Refusal {
        match (refusal, &failure.peer) {
            (Refusal::DuplicateName { yours, theirs, holder, .. }, Some(hello))
                if *holder == self.config.node =>
            {
                Refusal::DuplicateName {
                    holder: hello.node.clone(),
                    yours: *theirs,
                    theirs: *yours,
                    age_ms: hello.age_ms,
                    links: hello.links,
                }
            }
            _ => refusal.clone().mirrored(),
        }
    }
}
