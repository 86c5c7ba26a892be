//! Diagnoses failing dials. It determines the likely cause and logs it: at once, and then at growing intervals. The
//! node's readiness check reports the same diagnosis.
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout};

use super::identity::CertError;
use super::refusal::{HandshakeError, HandshakeFailure};
use super::{Mesh, PeersConfig};
use orbweb_protocol::reachability::DialTarget;

/// The log target of this file; see [`crate::LOG`].
const LOG: &str = "orbweb::peers::unreached";
/// Interval between the first two log lines about an address. It doubles after each line.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum interval between two log lines.
const LOG_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// How long failures aren't logged for a node that was reachable before: it may just be restarting.
const RESTART_GRACE: Duration = Duration::from_secs(30);
/// Timeout of the port probes that determine the cause.
const PORT_PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// An address with which no link can be established.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DialFailure {
    /// The UDP address that this node dials.
    pub address: SocketAddr,
    /// Whether gossip says that a live member advertises the address.
    pub is_advertised: bool,
    /// Dials since a node last responded there, or since the start.
    pub attempts: u32,
    /// The likely cause of the last failure.
    pub cause: DialFailureCause,
}

impl fmt::Display for DialFailure {
    /// Formats a sentence that says what is wrong and what to do.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, cause, .. } = self;
        match cause {
            DialFailureCause::PeerCertificate { cert_error, .. } => {
                write!(f, "the certificate of {address} {cert_error}; {}", self.advice())
            }
            cause => write!(f, "{address} {cause}; {}", self.advice()),
        }
    }
}

/// Why dials to an address fail. It is displayed as the rest of a sentence that begins with the address. Variants are
/// ordered from least to most informative.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DialFailureCause {
    /// There is no response.
    NoResponse,
    /// There is no UDP response, but the host refuses TCP connections, so it is up.
    HostUpNoResponse,
    /// The host reports that no process listens on this UDP port.
    PortClosed,
    /// There is no route to the host.
    NoRoute(ErrorKind),
    /// TCP reaches the same port, but UDP doesn't.
    OnlyTcp,
    /// The address routes to this node itself.
    SelfDial,
    /// A node responds, but the handshake fails.
    HandshakeFailed(String),
    /// This node and the one at the address refuse each other.
    Refused(String),
    /// The peer rejects this node's certificate.
    OwnCertificate {
        /// The problem with the certificate.
        cert_error: String,
        /// The advice for the operator.
        advice: &'static str,
    },
    /// This node rejects the peer's certificate.
    PeerCertificate {
        /// The problem with the certificate.
        cert_error: String,
        /// The advice for the operator.
        advice: &'static str,
    },
}

impl fmt::Display for DialFailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoResponse => f.write_str("doesn't answer by UDP"),
            Self::HostUpNoResponse => f.write_str("is up, but no node answers at this port"),
            Self::PortClosed => f.write_str("has no process at this UDP port"),
            Self::OnlyTcp => f.write_str("answers by TCP, but not by UDP"),
            Self::NoRoute(error) => write!(f, "can't be reached: {error}"),
            Self::SelfDial => f.write_str("routes to this node itself"),
            Self::Refused(reason) => write!(f, "and this node refuse each other: {reason}"),
            Self::HandshakeFailed(error) => write!(f, "answers, but the handshake fails: {error}"),
            Self::OwnCertificate { cert_error, .. } => {
                write!(f, "refuses this node's certificate, which {cert_error}")
            }
            Self::PeerCertificate { cert_error, .. } => {
                write!(f, "has a bad certificate: it {cert_error}")
            }
        }
    }
}

impl DialFailureCause {
    /// Builds the cause for a rejected certificate: the peer's if this node rejects it (`by_us`), else this node's own.
    fn certificate(by_us: bool, cert_error: &CertError) -> Self {
        let advice = match (cert_error, by_us) {
            (CertError::UnknownCa, true) => "renew it there, or add its CA to `tls.ca` here",
            (CertError::UnknownCa, false) => "renew it, or add its CA to `tls.ca` there",
            (CertError::NotYetValid(_), true) => "if the clocks are right, renew it there",
            (CertError::NotYetValid(_), false) => "if the clocks are right, renew it",
            (_, true) => "renew it there",
            (_, false) => "renew it",
        };
        let cert_error = cert_error.to_string();
        match by_us {
            true => Self::PeerCertificate { cert_error, advice },
            false => Self::OwnCertificate { cert_error, advice },
        }
    }

    fn is_refusal(&self) -> bool {
        matches!(
            self,
            Self::Refused(_) | Self::OwnCertificate { .. } | Self::PeerCertificate { .. }
        )
    }
}

impl DialFailure {
    /// The advice for the operator.
    pub fn advice(&self) -> String {
        let port = self.address.port();
        match self.cause {
            DialFailureCause::SelfDial if self.is_advertised => {
                "set `mesh_advertise` on the node that advertises this address".to_owned()
            }
            DialFailureCause::NoResponse | DialFailureCause::NoRoute(_) if self.is_advertised => {
                format!(
                    "check that it runs and that UDP port {port} is open; if it is in a container or behind NAT, set `mesh_advertise` there"
                )
            }
            DialFailureCause::NoResponse => {
                format!("check that it runs and that UDP port {port} is open")
            }
            DialFailureCause::HostUpNoResponse => {
                format!("start the node there; if it runs, open UDP port {port}")
            }
            DialFailureCause::PortClosed => {
                "start the node there, or correct the address".to_owned()
            }
            DialFailureCause::OnlyTcp => format!(
                "open UDP port {port}, and check that the path carries IP packets of 1,228 bytes"
            ),
            DialFailureCause::NoRoute(_) => "check the address and the network".to_owned(),
            DialFailureCause::SelfDial => "name another node in `join`".to_owned(),
            DialFailureCause::Refused(_) => "compare the configuration of both nodes".to_owned(),
            DialFailureCause::HandshakeFailed(_) => "read the log of that node".to_owned(),
            DialFailureCause::OwnCertificate { advice, .. }
            | DialFailureCause::PeerCertificate { advice, .. } => advice.to_owned(),
        }
    }
}

/// Tracks the failed dials of one target since a node last responded there.
pub(super) struct DialAttempts {
    count: u32,
    /// When the next failure may be logged, and the interval after that.
    next_log: (Instant, Duration),
    logged: bool,
    /// Whether the host has reported the port as closed, and nothing has contradicted that since.
    port_closed: bool,
}

impl DialAttempts {
    /// Starts with no attempts. `was_reachable` says that a node responded at the address before.
    pub(super) fn new(was_reachable: bool) -> Self {
        let grace = if was_reachable { RESTART_GRACE } else { Duration::ZERO };
        let next = (Instant::now() + grace, LOG_INTERVAL);
        Self { count: 0, next_log: next, logged: false, port_closed: false }
    }

    /// Counts a failed attempt, and logs it if a log line is due.
    pub(super) async fn record_failure(
        &mut self,
        mesh: &Mesh,
        target: &DialTarget,
        failure: &HandshakeFailure,
    ) -> DialFailure {
        self.count = self.count.saturating_add(1);
        let log_due = Instant::now() >= self.next_log.0;
        let cause = match cause_of(failure, &mesh.config) {
            Some(cause) => cause,
            None => mesh.probe_port(target.address).await,
        };
        let cause = self.refine_cause(cause);
        let just_logged = self.count == 1 && cause.is_refusal(); // by `link.refused`
        let dial_failure = DialFailure {
            address: target.address,
            is_advertised: target.id.is_some(),
            attempts: self.count,
            cause,
        };
        if just_logged {
            self.next_log.0 = Instant::now() + LOG_INTERVAL;
        } else if log_due {
            self.log_failure(target, &dial_failure);
        }
        dial_failure
    }

    /// Linux rate-limits ICMP "port unreachable" for each sender: it answers the first packets, and later ones hardly
    /// ever. So silence after such an answer still counts as a closed port.
    fn refine_cause(&mut self, observed: DialFailureCause) -> DialFailureCause {
        let cause = match observed {
            DialFailureCause::NoResponse | DialFailureCause::HostUpNoResponse
                if self.port_closed =>
            {
                DialFailureCause::PortClosed
            }
            observed => observed,
        };
        self.port_closed = cause == DialFailureCause::PortClosed;
        cause
    }

    fn log_failure(&mut self, target: &DialTarget, dial_failure: &DialFailure) {
        let (_, interval) = self.next_log;
        self.next_log = (Instant::now() + interval, (2 * interval).min(LOG_INTERVAL_MAX));
        self.logged = true;
        let peer = target.id.as_ref().map(ToString::to_string).unwrap_or_default();
        let DialFailure { address, attempts, cause, .. } = dial_failure;
        let advice = dial_failure.advice();
        tracing::warn!(target: LOG, %address, peer, attempts, %cause, remedy = advice, "dial.failed");
    }

    /// Resets the state, because a node responded. Logs the recovery if failures were logged.
    pub(super) fn record_success(&mut self, target: &DialTarget) {
        if self.logged {
            let (address, attempts) = (target.address, self.count + 1);
            tracing::info!(target: LOG, %address, attempts, "dial.answered");
        }
        *self = Self::new(true);
    }
}

/// Derives the cause from a handshake failure. `None` if the peer didn't respond.
fn cause_of(failure: &HandshakeFailure, config: &PeersConfig) -> Option<DialFailureCause> {
    Some(match &failure.error {
        HandshakeError::TimedOut => return None,
        HandshakeError::Other(error) => DialFailureCause::HandshakeFailed(error.clone()),
        HandshakeError::RefusedByUs(refusal) => {
            DialFailureCause::Refused(refusal.clone().mirrored().to_string())
        }
        HandshakeError::RefusedByPeer(refusal) => DialFailureCause::Refused(refusal.to_string()),
        // Without the operator's own certificates (`tls.ca`), an unknown CA means a different secret.
        HandshakeError::BadCertificate { by_us, cert_error }
            if *cert_error != CertError::UnknownCa || config.credentials.operator.is_some() =>
        {
            DialFailureCause::certificate(*by_us, cert_error)
        }
        error => {
            let refusal = error.refusal(config);
            DialFailureCause::Refused(
                refusal.map_or_else(|| error.to_string(), |(_, _, text)| text),
            )
        }
    })
}

impl Mesh {
    /// Probes an address to find out why it doesn't respond. Only a node with liveness connections does so: it runs on
    /// the host's real network, and may use TCP.
    async fn probe_port(&self, address: SocketAddr) -> DialFailureCause {
        if !self.liveness.is_enabled() {
            return DialFailureCause::NoResponse;
        }
        let (udp, tcp) = tokio::join!(
            timeout(PORT_PROBE_TIMEOUT, probe_udp(address)),
            timeout(PORT_PROBE_TIMEOUT, TcpStream::connect(address)),
        );
        let refused = |error: &io::Error| error.kind() == ErrorKind::ConnectionRefused;
        match (udp, tcp) {
            (Ok(Err(error)), _) if refused(&error) => DialFailureCause::PortClosed,
            (_, Ok(Ok(_))) => DialFailureCause::OnlyTcp,
            (Ok(Err(error)), _) => DialFailureCause::NoRoute(error.kind()),
            // Loopback always reports a closed UDP port. So there, silence means that the port is in use by an
            // unresponsive process.
            (_, Ok(Err(error))) if refused(&error) && !address.ip().is_loopback() => {
                DialFailureCause::HostUpNoResponse
            }
            _ => DialFailureCause::NoResponse,
        }
    }
}

/// Sends a byte that no node responds to, and waits for an ICMP error, if one comes.
async fn probe_udp(address: SocketAddr) -> io::Result<()> {
    let any = match address {
        SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(address).await?;
    socket.send(&[0]).await?;
    socket.recv(&mut [0]).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_after_a_closed_port_still_counts_as_closed() {
        let mut attempts = DialAttempts::new(false);
        for (observed, expected) in [
            (DialFailureCause::NoResponse, DialFailureCause::NoResponse),
            (DialFailureCause::HostUpNoResponse, DialFailureCause::HostUpNoResponse),
            (DialFailureCause::PortClosed, DialFailureCause::PortClosed),
            (DialFailureCause::HostUpNoResponse, DialFailureCause::PortClosed),
            (DialFailureCause::NoResponse, DialFailureCause::PortClosed),
            (DialFailureCause::OnlyTcp, DialFailureCause::OnlyTcp),
            (DialFailureCause::NoResponse, DialFailureCause::NoResponse),
        ] {
            assert_eq!(attempts.refine_cause(observed), expected);
        }
    }
}
