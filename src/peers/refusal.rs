//! Connections that didn't become links: why, which node is told, and whether this node can never enter.
//! Called after every greeting that failed; closes nothing itself.
use std::mem::discriminant;
use std::net::SocketAddr;

use quinn::{ConnectionError, VarInt};
use rustls::AlertDescription;
use thiserror::Error;

use super::identity::{CertError, Role};
use super::limiter::RefusalKind;
use super::{Mesh, PeerEvent, PeersConfig};
use crate::protocol::ids::NodeId;
use crate::protocol::link::{CloseCode, Hello, Refusal};

/// The part of the program that events of this file name in the log; see [`crate::LOG`].
const LOG: &str = "orbweb::peers::refusal";
/// Processes whose ages differ by less count as started at the same moment. A hello travels in less time, and
/// nobody starts a second node by mistake so fast.
const SIMULTANEOUS_START_MS: u64 = 250;
/// The first of QUIC's 256 codes for TLS alerts (RFC 9001, section 4.8).
const TLS_ALERT_BASE: u64 = 0x100;

/// Why a connection didn't become a link.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub(super) enum HandshakeError {
    /// This node refuses, and says so.
    #[error("refused: {0}")]
    RefusedByUs(Refusal),
    /// The other node refuses.
    #[error("refused by the peer: {0}")]
    RefusedByPeer(Refusal),
    /// One of the two refuses the other's certificate.
    #[error("the certificate {cert_error}")]
    BadCertificate {
        /// Whether this node refuses.
        by_us: bool,
        /// Its reason.
        cert_error: CertError,
    },
    /// No complete hello in time.
    #[error("no complete hello in time")]
    TimedOut,
    /// This node is closing.
    #[error("this node is closing")]
    Closing,
    /// The connection failed, or carried something that no node sends.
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
    /// Reads QUIC's code for a TLS alert, and the text that came with it.
    fn from_tls_alert(code: u64, text: &str, by_us: bool) -> Option<Self> {
        let alert = code.checked_sub(TLS_ALERT_BASE).and_then(|alert| u8::try_from(alert).ok())?;
        let alert = AlertDescription::from(alert);
        if let Some(cert_error) = CertError::from_alert(alert, text) {
            return Some(Self::BadCertificate { by_us, cert_error });
        }
        let refusal = Refusal::Other(match alert {
            AlertDescription::NoApplicationProtocol => {
                "no version of the link protocol in common".to_owned()
            }
            alert => format!("the TLS handshake failed with the alert {alert:?}"),
        });
        Some(if by_us { Self::RefusedByUs(refusal) } else { Self::RefusedByPeer(refusal) })
    }

    fn kind(&self, refusal: &Refusal) -> RefusalKind {
        let cert_error = match self {
            Self::BadCertificate { cert_error, .. } => Some(discriminant(cert_error)),
            _ => None,
        };
        (discriminant(refusal), cert_error)
    }

    /// The refusal, whether it is this node's, and its text for the log. `None` if nobody refused.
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

/// The peer, if its hello came, and the reason.
pub(super) struct HandshakeFailure {
    pub(super) peer: Option<Box<Hello>>,
    pub(super) error: HandshakeError,
}

/// Counts a failure and logs it once a source. Tells this node if it is the one that was refused.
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
    // A dialler of another cluster refuses this node's certificate before it shows its own. It counts as
    // refused all the same.
    if by_us || role == Role::Acceptor {
        mesh.counters.refused.add(1);
    } else {
        mesh.counters.refused_by_peers.add(1);
    }
    // A source that dials chooses its port, so its port says nothing; the port of a target does.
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
    /// Whether a refusal means that this node can never enter. Either another node has the better right to
    /// its name, or it dialled a cluster of another configuration before it ever had a link.
    pub(super) fn is_fatal(&self, role: Role, refusal: &Refusal) -> bool {
        match refusal {
            Refusal::DuplicateName { holder, age_ms, links, .. } => {
                holder.name == self.config.node.name && self.yields_name(holder, *age_ms, *links)
            }
            Refusal::Version { .. }
            | Refusal::Cluster { .. }
            | Refusal::Slots { .. }
            | Refusal::Copies { .. } => role == Role::Dialler && !self.was_linked(),
            _ => false,
        }
    }

    /// Whether this node must give up its name to `holder`. If only one of the two has working links, that
    /// one stays. Otherwise the older one stays. If both started at the same moment, the one with the greater
    /// incarnation stays.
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

    /// Turns a refusal by this node into the one that the other node would give. A difference is the same
    /// from both sides, and the newcomer must know of it, whichever node finds it first.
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
