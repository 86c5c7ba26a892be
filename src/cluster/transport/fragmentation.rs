//! Controls IP fragmentation, so that datagrams get through paths with a small MTU, such as tunnels. QUIC assumes that
//! every path carries 1,200 bytes. It sends more only in MTU probes, and regularly once a probe has succeeded. So the
//! kernel and routers may fragment datagrams up to that size, until the path is known to carry more. They never
//! fragment a larger datagram: a fragmented probe would prove nothing.
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Mutex;

use arc_swap::ArcSwap;
use quinn::udp::{Transmit, UdpSocketState};

use orbweb_runtime::tasks::lock;

/// The datagram size that QUIC assumes every path carries (RFC 9000, section 14).
const QUIC_MIN_BYTES: usize = 1_200;
/// The datagram size that never needs fragmentation: it fits into an IPv4 packet of 576 bytes.
const UNFRAGMENTED_BYTES: usize = 548;
/// How many bytes a full datagram may fall short of the MTU.
const SLACK_BYTES: usize = 32;
/// Maximum number of destinations known to have a large MTU. At the limit the set is cleared; it soon refills.
const LARGE_MTU_PATHS_MAX: usize = 4_096;

/// The known MTU of each path from a socket.
#[derive(Default, Debug)]
pub(super) struct PathMtus {
    /// Destinations whose path is known to carry more than QUIC's minimum.
    large_mtu: ArcSwap<BTreeSet<SocketAddr>>,
    /// Held while fragmentation is enabled on the socket, and while a probe is sent.
    fragmentation_lock: Mutex<()>,
}

/// Whether a datagram may be fragmented.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fragmentation {
    /// It makes no difference.
    Irrelevant,
    /// It must not be fragmented.
    Forbidden,
    /// It may be fragmented.
    Allowed,
}

impl PathMtus {
    /// Sends QUIC's datagrams. Fails only if the send buffer is full.
    pub(super) fn send(
        &self,
        state: &UdpSocketState,
        socket: &UdpSocket,
        transmit: &Transmit<'_>,
    ) -> io::Result<()> {
        match self.fragmentation(transmit) {
            Fragmentation::Irrelevant => state.send(socket.into(), transmit),
            Fragmentation::Forbidden => {
                let _guard = lock(&self.fragmentation_lock);
                state.send(socket.into(), transmit)
            }
            Fragmentation::Allowed => self.send_fragmentable(state, socket, transmit),
        }
    }

    fn fragmentation(&self, transmit: &Transmit<'_>) -> Fragmentation {
        let (to, length) = (transmit.destination, transmit.contents.len());
        let length = transmit.segment_size.unwrap_or(length);
        if length <= UNFRAGMENTED_BYTES || !may_need_fragmentation(to.ip()) {
            return Fragmentation::Irrelevant;
        }
        let was_large = self.large_mtu.load().contains(&to);
        let is_large = if is_initial_packet(transmit.contents) {
            false // the path may have changed since the last connection
        } else {
            estimates_large_mtu(transmit).unwrap_or(was_large)
        };
        if is_large != was_large {
            self.update(
                |destinations| {
                    if is_large { destinations.insert(to) } else { destinations.remove(&to) }
                },
            );
        }
        match is_large {
            true => Fragmentation::Irrelevant,
            false if length > QUIC_MIN_BYTES => Fragmentation::Forbidden,
            false => Fragmentation::Allowed,
        }
    }

    fn update(&self, change: impl Fn(&mut BTreeSet<SocketAddr>) -> bool) {
        self.large_mtu.rcu(|destinations| {
            let mut destinations = if destinations.len() < LARGE_MTU_PATHS_MAX {
                (**destinations).clone()
            } else {
                BTreeSet::new()
            };
            change(&mut destinations);
            destinations
        });
    }

    /// Sends the datagrams one by one: the kernel doesn't fragment those of a GSO batch.
    fn send_fragmentable(
        &self,
        state: &UdpSocketState,
        socket: &UdpSocket,
        transmit: &Transmit<'_>,
    ) -> io::Result<()> {
        let _guard = lock(&self.fragmentation_lock);
        allow_fragmentation(socket, true)?;
        let length = transmit.segment_size.unwrap_or(transmit.contents.len());
        // If the send buffer takes only some, QUIC resends all of them, which is harmless.
        let sent = transmit.contents.chunks(length).try_for_each(|contents| {
            let datagram = Transmit { contents, segment_size: None, ..*transmit };
            state.send(socket.into(), &datagram)
        });
        allow_fragmentation(socket, false)?;
        sent
    }
}

/// Sets whether the kernel and routers may fragment what the socket sends from now on.
#[cfg(target_os = "linux")]
fn allow_fragmentation(socket: &UdpSocket, allow: bool) -> io::Result<()> {
    use rustix::net::sockopt::{Ipv4PathMtuDiscovery, set_ip_mtu_discover};
    let mode = if allow { Ipv4PathMtuDiscovery::DONT } else { Ipv4PathMtuDiscovery::PROBE };
    Ok(set_ip_mtu_discover(socket, mode)?)
}

/// Other systems can't change this option on a socket that is in use.
#[cfg(not(target_os = "linux"))]
fn allow_fragmentation(_: &UdpSocket, _: bool) -> io::Result<()> {
    Ok(())
}

/// Whether QUIC's MTU estimate is above its minimum. The datagrams of a batch are nearly as large as that estimate, and
/// a probe is never batched.
fn estimates_large_mtu(transmit: &Transmit<'_>) -> Option<bool> {
    let length = transmit.segment_size.filter(|&length| length > QUIC_MIN_BYTES - SLACK_BYTES)?;
    Some(length > QUIC_MIN_BYTES)
}

/// Whether datagrams to this address may need fragmentation. IPv6 guarantees 1,280 bytes, and loopback carries more.
fn may_need_fragmentation(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    ip.is_ipv4() && !ip.is_loopback()
}

/// Whether this is an Initial packet (RFC 9000, section 17.2.2).
fn is_initial_packet(datagram: &[u8]) -> bool {
    datagram.first().is_some_and(|first| first & 0xf0 == 0xc0)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const INITIAL: u8 = 0xc3;
    const SHORT_HEADER: u8 = 0x41;

    fn fragmentation(
        paths: &PathMtus,
        to: &str,
        kind: u8,
        length: usize,
        count: usize,
    ) -> Fragmentation {
        let contents = vec![kind; length * count];
        paths.fragmentation(&Transmit {
            destination: to.parse().unwrap(),
            ecn: None,
            contents: &contents,
            segment_size: (count > 1).then_some(length),
            src_ip: None,
        })
    }

    #[test]
    fn the_mtu_counts_as_small_until_quic_batches_large_datagrams() {
        let (paths, to) = (PathMtus::default(), "10.0.0.2:7400");
        assert_eq!(fragmentation(&paths, to, INITIAL, 1_200, 1), Fragmentation::Allowed);
        assert_eq!(fragmentation(&paths, to, SHORT_HEADER, 1_200, 3), Fragmentation::Allowed);
        assert_eq!(fragmentation(&paths, to, SHORT_HEADER, 100, 1), Fragmentation::Irrelevant);
        for _ in 0..20 {
            assert_eq!(
                fragmentation(&paths, to, SHORT_HEADER, 1_326, 1),
                Fragmentation::Forbidden,
                "a probe"
            );
        }
        assert_eq!(
            fragmentation(&paths, to, SHORT_HEADER, 1_200, 1),
            Fragmentation::Allowed,
            "probes may have been lost"
        );
        for length in [1_326, 700] {
            assert_eq!(
                fragmentation(&paths, to, SHORT_HEADER, length, 2),
                Fragmentation::Irrelevant
            );
            assert_eq!(
                fragmentation(&paths, to, SHORT_HEADER, 1_200, 1),
                Fragmentation::Irrelevant
            );
        }
        assert_eq!(
            fragmentation(&paths, "10.0.0.3:7400", SHORT_HEADER, 1_200, 1),
            Fragmentation::Allowed,
            "another path"
        );
        assert_eq!(
            fragmentation(&paths, to, INITIAL, 1_200, 1),
            Fragmentation::Allowed,
            "a new connection"
        );
        fragmentation(&paths, to, SHORT_HEADER, 1_326, 2);
        assert_eq!(
            fragmentation(&paths, to, SHORT_HEADER, 1_198, 2),
            Fragmentation::Allowed,
            "the MTU has shrunk"
        );
        assert_eq!(fragmentation(&paths, to, SHORT_HEADER, 1_200, 1), Fragmentation::Allowed);
    }

    #[test]
    fn loopback_and_ipv6_paths_need_no_fragmentation() {
        let paths = PathMtus::default();
        for to in ["127.0.0.1:1", "[::ffff:127.0.0.1]:1", "[2001:db8::1]:1"] {
            assert_eq!(
                fragmentation(&paths, to, INITIAL, 1_200, 1),
                Fragmentation::Irrelevant,
                "{to}"
            );
        }
        assert_eq!(
            fragmentation(&paths, "[::ffff:10.0.0.1]:1", INITIAL, 1_200, 1),
            Fragmentation::Allowed
        );
    }

    #[test]
    fn the_set_of_large_mtu_paths_is_bounded() {
        let paths = PathMtus::default();
        let destinations =
            (1..=LARGE_MTU_PATHS_MAX as u16).map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
        paths.large_mtu.store(Arc::new(destinations.collect()));
        assert_eq!(
            fragmentation(&paths, "10.0.0.2:1", SHORT_HEADER, 1_326, 2),
            Fragmentation::Irrelevant
        );
        assert_eq!(paths.large_mtu.load().len(), 1);
    }
}
