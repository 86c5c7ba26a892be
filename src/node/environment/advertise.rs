//! Selects the address that is advertised to peers. Remote peers can't reach loopback, so they never get a loopback
//! address, even if `/etc/hosts` maps this machine's name to one.
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use socket2::SockRef;
use thiserror::Error;

use super::Environment;
use orbweb_config::{Config, ConfigError, HostPort, Problem};

mod networks;

use networks::LocalNetwork;

/// Documentation addresses (RFC 5737 and RFC 3849), which no node has. The route to them is the default route.
const DEFAULT_ROUTE_PROBES: [SocketAddr; 2] = [
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9),
    SocketAddr::new(IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)), 9),
];

/// The reason why no address can be advertised.
#[derive(Debug, PartialEq, Eq, Error)]
pub(super) enum AdvertiseError {
    /// A loopback address would be advertised to a remote node.
    #[error(
        "`mesh_advertise`: the node would advertise {advertised}, which only this machine can reach, but {seed} in `join` is remote: set `mesh_advertise` to this node's network address, and `mesh_listen` to that address or 0.0.0.0"
    )]
    LoopbackOnly {
        /// The loopback address.
        advertised: SocketAddr,
        /// The remote seed.
        seed: SocketAddr,
    },
    /// The machine has no source address for a route to the other nodes.
    #[error(
        "`mesh_advertise`: this machine has no route from `mesh_listen` ({0}) to the nodes in `join`: set `mesh_advertise` to the address at which they reach this node; for IPv6, set `mesh_listen` to [::]:7400"
    )]
    NoRoute(SocketAddr),
}

/// The address families to which the mesh socket can send.
#[derive(Clone, Copy, Debug)]
pub(super) struct AddressFamilies {
    v4: bool,
    v6: bool,
}

impl AddressFamilies {
    /// A socket bound to `[::]` also supports IPv4, unless the system is configured for IPv6 only.
    pub(super) fn of(socket: &UdpSocket) -> io::Result<Self> {
        let bound = socket.local_addr()?.ip();
        let v6 = bound.is_ipv6();
        let v4 = !v6 || (bound.is_unspecified() && !SockRef::from(socket).only_v6()?);
        Ok(Self { v4, v6 })
    }

    pub(super) fn supports(self, address: SocketAddr) -> bool {
        if address.is_ipv4() { self.v4 } else { self.v6 }
    }
}

/// A seed with its currently resolved addresses.
#[derive(Debug)]
struct ResolvedSeed {
    /// Whether the seed is configured as a loopback address, so the operator means this machine.
    is_loopback: bool,
    /// Empty if the host name doesn't resolve yet.
    addresses: Vec<SocketAddr>,
}

/// Selects the advertised address from the bound address, the seeds and the routes.
#[derive(Debug)]
pub(super) struct AddressSelector<R = fn(SocketAddr) -> Option<IpAddr>> {
    /// The address of the mesh socket.
    bound: SocketAddr,
    families: AddressFamilies,
    seeds: Vec<ResolvedSeed>,
    local_networks: Vec<LocalNetwork>,
    /// Returns this machine's source address for a destination.
    route: R,
}

impl AddressSelector {
    /// Resolves the seeds, but only if the selection depends on them.
    pub(super) fn new(bound: SocketAddr, families: AddressFamilies, join: &[HostPort]) -> Self {
        let needs_seeds = bound.ip().is_unspecified() || bound.ip().is_loopback();
        let seeds = join.iter().filter(|_| needs_seeds).map(ResolvedSeed::resolve).collect();
        Self {
            bound,
            families,
            seeds,
            local_networks: networks::local_networks(),
            route: source_ip,
        }
    }
}

impl<R: Fn(SocketAddr) -> Option<IpAddr>> AddressSelector<R> {
    /// Returns the address to advertise. `configured` is the value of `mesh_advertise` with its resolved addresses.
    pub(super) fn select(
        &self,
        configured: Option<(&HostPort, &[SocketAddr])>,
    ) -> anyhow::Result<SocketAddr> {
        self.try_select(configured).map_err(|error| {
            let mut seeds = self.seeds.iter().flat_map(|seed| &seed.addresses);
            match error {
                // The network may come up later, so a restart can help.
                AdvertiseError::NoRoute(_) if seeds.any(|seed| self.families.supports(*seed)) => {
                    error.into()
                }
                error => ConfigError::Invalid(vec![Problem::Conflict(error.to_string())]).into(),
            }
        })
    }

    fn try_select(
        &self,
        configured: Option<(&HostPort, &[SocketAddr])>,
    ) -> Result<SocketAddr, AdvertiseError> {
        let Some((configured, addresses)) = configured else {
            return Ok(SocketAddr::new(self.own_ip()?, self.bound.port()));
        };
        if let Some(advertised) = configured.literal() {
            return self.check_reachable(advertised);
        }
        let seed_is_ipv4 = self.first_remote_seed().map(|seed| seed.is_ipv4());
        let usable =
            addresses.iter().filter(|it| self.families.supports(**it) && !it.ip().is_loopback());
        let best = usable.min_by_key(|it| seed_is_ipv4.is_some_and(|v4| v4 != it.is_ipv4()));
        if let Some(&best) = best {
            return Ok(best);
        }
        // Debian, for example, maps a machine's own name to 127.0.1.1.
        let advertised = SocketAddr::new(self.own_ip()?, configured.port);
        tracing::info!(name = %configured, ?addresses, told = %advertised, "mesh_advertise.local");
        Ok(advertised)
    }

    /// Returns this machine's IP address as peers see it.
    fn own_ip(&self) -> Result<IpAddr, AdvertiseError> {
        if !self.bound.ip().is_unspecified() {
            return self.check_reachable(self.bound).map(|bound| bound.ip());
        }
        let seeds = || self.seeds.iter().flat_map(|seed| &seed.addresses).copied();
        let all_loopback = !self.seeds.is_empty() && self.seeds.iter().all(|seed| seed.is_loopback);
        let source_for = |to: SocketAddr| (self.route)(to).filter(|_| self.families.supports(to));
        if all_loopback && let Some(ip) = seeds().find_map(source_for) {
            return Ok(ip);
        }
        let has_remote_seed = seeds().any(|seed| !seed.ip().is_loopback());
        let has_unresolved_seed = self.seeds.iter().any(|seed| seed.addresses.is_empty());
        if let Some(ip) = seeds().filter_map(source_for).find(|ip| !ip.is_loopback()) {
            return Ok(ip);
        }

        // No seed gives a route. The default route may have a public address, but peers usually use the private
        // network.
        if has_unresolved_seed || !has_remote_seed {
            let default = DEFAULT_ROUTE_PROBES.into_iter().find_map(source_for);
            let shared = self.local_networks.iter().filter(|it| !it.is_bridge);
            let attached = shared.filter_map(|it| source_for(it.address));
            let private = default.into_iter().chain(attached).find(|ip| is_private(*ip));
            if let Some(default) = default.filter(|ip| !ip.is_loopback()) {
                return Ok(private.unwrap_or(default));
            }
        }
        if has_remote_seed || has_unresolved_seed {
            return Err(AdvertiseError::NoRoute(self.bound));
        }
        // Remote nodes may join this one, even though it has no default route.
        let mut local_networks = self.local_networks.iter().filter_map(|it| source_for(it.address));
        Ok(match local_networks.find(|ip| !ip.is_loopback()) {
            Some(ip) => ip,
            None if self.families.v4 => Ipv4Addr::LOCALHOST.into(),
            None => Ipv6Addr::LOCALHOST.into(),
        })
    }

    /// Whether this machine has no default route and no seed resolves yet. The route to a seed may still reveal its
    /// address later.
    pub(super) fn needs_resolved_seed(&self) -> bool {
        let all_unresolved = self.seeds.iter().all(|seed| seed.addresses.is_empty());
        all_unresolved && matches!(self.own_ip(), Err(AdvertiseError::NoRoute(_)))
    }

    fn check_reachable(&self, advertised: SocketAddr) -> Result<SocketAddr, AdvertiseError> {
        match self.first_remote_seed() {
            Some(seed) if advertised.ip().is_loopback() => {
                Err(AdvertiseError::LoopbackOnly { advertised, seed })
            }
            _ => Ok(advertised),
        }
    }

    /// Returns the first seed that isn't on this machine. For a local address, the route's source equals its
    /// destination.
    fn first_remote_seed(&self) -> Option<SocketAddr> {
        let is_local =
            |seed: &SocketAddr| seed.ip().is_loopback() || (self.route)(*seed) == Some(seed.ip());
        let mut seeds = self.seeds.iter().flat_map(|seed| &seed.addresses).copied();
        seeds.find(|seed| !is_local(seed))
    }
}

impl Environment {
    /// Checks that a node with this configuration would find an address to advertise. Makes no DNS queries, so it skips
    /// everything that depends on host names. Works while a running node has bound the ports.
    pub fn check_advertised(config: &Config) -> anyhow::Result<()> {
        let Some(bound) = config.mesh_address() else { return Ok(()) };
        let configured = config.mesh_advertise.as_ref();
        let advertised: Vec<SocketAddr> =
            configured.and_then(HostPort::literal).into_iter().collect();
        if configured.is_some() && advertised.is_empty() {
            return Ok(());
        }
        let families = AddressFamilies::of(&UdpSocket::bind((bound.ip(), 0))?)?;
        let is_name = |seed: &&HostPort| seed.literal().is_none() && seed.host != "localhost";
        let has_host_names = config.join.iter().any(|seed| is_name(&seed));
        let literal_seeds: Vec<HostPort> =
            config.join.iter().filter(|it| !is_name(it)).cloned().collect();
        let selector = AddressSelector::new(bound, families, &literal_seeds);
        match selector.try_select(configured.map(|host| (host, advertised.as_slice()))) {
            Err(AdvertiseError::NoRoute(_)) if has_host_names => Ok(()),
            result => Ok(result.map(drop)?),
        }
    }
}

impl ResolvedSeed {
    fn resolve(seed: &HostPort) -> Self {
        let literal = seed.literal().is_some_and(|address| address.ip().is_loopback());
        Self { is_loopback: literal || seed.host == "localhost", addresses: resolve(seed) }
    }
}

fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_private(),
        IpAddr::V6(ip) => ip.is_unique_local(),
    }
}

/// Resolves a host name. Blocks until the DNS server responds.
pub(super) fn resolve(host: &HostPort) -> Vec<SocketAddr> {
    let result = (host.host.as_str(), host.port).to_socket_addrs();
    result.map(Iterator::collect).unwrap_or_default()
}

/// Returns this machine's source address for a destination. Connecting a UDP socket sends no packet.
fn source_ip(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match to {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    let ip = socket.local_addr().ok()?.ip();
    // A link-local address means nothing to a peer on another link.
    let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    (!ip.is_unspecified() && !is_link_local).then_some(ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    const V4: AddressFamilies = AddressFamilies { v4: true, v6: false };
    const BOTH: AddressFamilies = AddressFamilies { v4: true, v6: true };

    /// Returns the route lookup of a machine that has these addresses in addition to loopback.
    fn fake_routes(own: &'static [&'static str]) -> impl Fn(SocketAddr) -> Option<IpAddr> {
        move |to| {
            if to.ip().is_loopback() {
                return Some(to.ip());
            }
            let own = || own.iter().map(|ip| ip.parse::<IpAddr>().expect("an address"));
            own().find(|ip| *ip == to.ip()).or(own().find(|ip| ip.is_ipv4() == to.is_ipv4()))
        }
    }

    /// The address of a socket, and the families that it can reach.
    #[derive(Clone, Copy)]
    struct Bound {
        listen: &'static str,
        families: AddressFamilies,
    }

    /// Returns the advertised address. Each seed is a host with its resolved addresses.
    fn advertised_address(
        Bound { listen, families }: Bound,
        own: &'static [&'static str],
        seeds: &[(&str, &str)],
        configured: Option<(&str, &str)>,
    ) -> Result<String, AdvertiseError> {
        let addresses = |list: &str, port| -> Vec<SocketAddr> {
            let list = list.split_whitespace().map(|ip| ip.parse::<IpAddr>().expect("an address"));
            list.map(|ip| SocketAddr::new(ip, port)).collect()
        };
        let seed = |(host, list): &(&str, &str)| {
            let is_loopback = matches!(*host, "localhost" | "127.0.0.1" | "::1");
            ResolvedSeed { is_loopback, addresses: addresses(list, 7400) }
        };
        let (bound, seeds) =
            (listen.parse().expect("an address"), seeds.iter().map(seed).collect());
        let local_networks = own.iter().map(|ip| LocalNetwork {
            address: SocketAddr::new(ip.parse().expect("an address"), 9),
            is_bridge: ip.starts_with("172.17."),
        });
        let selector = AddressSelector {
            bound,
            families,
            seeds,
            local_networks: local_networks.collect(),
            route: fake_routes(own),
        };
        let configured = configured.map(|(host, list)| (host.parse().expect("a host"), list));
        let configured: Option<(HostPort, _)> = configured
            .map(|(host, list): (HostPort, &str)| (host.clone(), addresses(list, host.port)));
        let configured = configured.as_ref().map(|(host, list)| (host, list.as_slice()));
        selector.try_select(configured).map(|address| address.to_string())
    }

    const ANY4: Bound = Bound { listen: "0.0.0.0:7400", families: V4 };
    const ANY: Bound = Bound { listen: "[::]:7400", families: BOTH };

    #[test]
    fn a_node_without_seeds_prefers_a_private_network_to_its_public_address() {
        let advertised = |own| advertised_address(ANY4, own, &[], None).expect("an address");
        assert_eq!(advertised(&["203.0.113.5", "172.17.0.1", "10.0.0.1"]), "10.0.0.1:7400");
        assert_eq!(advertised(&["203.0.113.5", "172.17.0.1"]), "203.0.113.5:7400");
        assert_eq!(advertised(&["192.168.1.5", "10.0.0.1"]), "192.168.1.5:7400");
    }

    #[test]
    fn a_node_advertises_the_source_address_of_the_route_to_its_seeds() {
        let own = &["10.0.0.1", "fd00::1"];
        let check = |listen, own, seeds: &[_], expected: &str| {
            assert_eq!(
                advertised_address(listen, own, seeds, None).as_deref(),
                Ok(expected),
                "{seeds:?}"
            );
        };
        check(ANY4, own, &[("10.0.0.2", "10.0.0.2")], "10.0.0.1:7400");
        check(ANY, own, &[("fd00::2", "fd00::2")], "[fd00::1]:7400");
        check(ANY, &["fd00::1"], &[("fd00::2", "fd00::2")], "[fd00::1]:7400");
        check(ANY, &["fd00::1"], &[("n2", "")], "[fd00::1]:7400");
        check(ANY, &["fd00::1"], &[], "[fd00::1]:7400");
        check(ANY4, own, &[("n1", "127.0.1.1"), ("n2", "10.0.0.2")], "10.0.0.1:7400");
        check(ANY4, own, &[("n1", "127.0.1.1")], "10.0.0.1:7400");
        check(
            Bound { listen: "10.0.0.9:5", families: V4 },
            own,
            &[("n2", "10.0.0.2")],
            "10.0.0.9:5",
        );
    }

    #[test]
    fn loopback_is_advertised_only_if_all_seeds_are_local() {
        let own = &["10.0.0.1"];
        let check = |listen, own, seeds: &[_], expected: &str| {
            assert_eq!(
                advertised_address(listen, own, seeds, None).as_deref(),
                Ok(expected),
                "{seeds:?}"
            );
        };
        check(ANY4, own, &[("127.0.0.1", "127.0.0.1")], "127.0.0.1:7400");
        check(ANY, own, &[("localhost", "::1 127.0.0.1")], "[::1]:7400");
        check(ANY4, &[], &[], "127.0.0.1:7400");
        check(
            Bound { listen: "127.0.0.1:7401", families: V4 },
            own,
            &[("n1", "10.0.0.1")],
            "127.0.0.1:7401",
        );
        let seed = "10.0.0.2:7400".parse().expect("an address");
        for (listen, configured) in [
            (Bound { listen: "127.0.0.1:7400", families: V4 }, None),
            (ANY4, Some(("127.0.0.1:7400", "127.0.0.1"))),
        ] {
            let result = advertised_address(listen, own, &[("n2", "10.0.0.2")], configured);
            let advertised = "127.0.0.1:7400".parse().expect("an address");
            assert_eq!(result, Err(AdvertiseError::LoopbackOnly { advertised, seed }));
        }
    }

    #[test]
    fn a_machine_without_a_default_route_advertises_its_local_network_address() {
        let own: IpAddr = "10.5.0.1".parse().expect("an address");
        let local_networks = [SocketAddr::new("10.5.0.7".parse().expect("an address"), 9)];
        let route = |to: SocketAddr| match to.ip() {
            IpAddr::V4(to) if to.octets().starts_with(&[10, 5, 0]) => Some(own),
            to => Some(to).filter(IpAddr::is_loopback),
        };
        let bound: SocketAddr = "0.0.0.0:7400".parse().expect("an address");
        for (seed, advertised) in
            [(None, own), (Some("127.0.0.1:7400"), Ipv4Addr::LOCALHOST.into())]
        {
            let seed = seed.map(|seed| seed.parse().expect("an address"));
            let seeds = seed.map(|seed| ResolvedSeed { is_loopback: true, addresses: vec![seed] });
            let seeds = seeds.into_iter().collect();
            let selector = AddressSelector {
                bound,
                families: V4,
                seeds,
                local_networks: Vec::from_iter(
                    local_networks
                        .iter()
                        .map(|address| LocalNetwork { address: *address, is_bridge: false }),
                ),
                route,
            };
            assert_eq!(selector.try_select(None), Ok(SocketAddr::new(advertised, 7400)));
        }
    }

    #[test]
    fn conflicting_addresses_are_a_configuration_error() {
        let is_config_error = |listen: &str, seed: &str| {
            let bound: SocketAddr = listen.parse().expect("an address");
            let addresses = vec![seed.parse().expect("an address")];
            let seeds = vec![ResolvedSeed { is_loopback: false, addresses }];
            let selector = AddressSelector {
                bound,
                families: V4,
                seeds,
                local_networks: Vec::new(),
                route: fake_routes(&[]),
            };
            selector.select(None).expect_err("no address").is::<ConfigError>()
        };
        assert!(is_config_error("127.0.0.1:7400", "10.0.0.2:7400"));
        assert!(is_config_error("0.0.0.0:7400", "[fd00::2]:7400"));
        assert!(!is_config_error("0.0.0.0:7400", "10.0.0.2:7400"), "the network may come up later");
    }

    #[test]
    fn without_a_route_to_the_seeds_the_address_must_be_configured() {
        let bound: SocketAddr = "0.0.0.0:7400".parse().expect("an address");
        for seeds in [("fd00::2", "fd00::2"), ("10.0.0.2", "10.0.0.2"), ("n2", "")] {
            let result = advertised_address(ANY4, &["fd00::1"], &[seeds], None);
            assert_eq!(result, Err(AdvertiseError::NoRoute(bound)));
        }
    }

    #[test]
    fn a_host_name_resolves_to_an_address_that_peers_can_use() {
        let own = &["10.0.0.1", "fd00::1"];
        let check = |listen, seeds: &[_], resolved: &str, expected: &str| {
            let advertised = advertised_address(listen, own, seeds, Some(("n1:9", resolved)));
            assert_eq!(advertised.as_deref(), Ok(expected), "{resolved}");
        };
        check(ANY4, &[], "fd00::7 10.0.0.7", "10.0.0.7:9");
        check(
            Bound { listen: "[fd00::1]:7400", families: AddressFamilies { v4: false, v6: true } },
            &[],
            "10.0.0.7 fd00::7",
            "[fd00::7]:9",
        );
        check(ANY, &[("n2", "10.0.0.2")], "fd00::7 10.0.0.7", "10.0.0.7:9");
        check(ANY, &[("n2", "fd00::2")], "10.0.0.7 fd00::7", "[fd00::7]:9");
        check(ANY4, &[("n2", "10.0.0.2")], "127.0.1.1", "10.0.0.1:9");
        check(ANY4, &[], "127.0.1.1", "10.0.0.1:9");
        check(Bound { listen: "127.0.0.1:7400", families: V4 }, &[], "127.0.1.1", "127.0.0.1:9");
    }

    #[test]
    fn the_route_to_loopback_has_a_loopback_source() {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
        assert_eq!(
            source_ip(socket.local_addr().expect("bound")),
            Some(Ipv4Addr::LOCALHOST.into())
        );
        let families = AddressFamilies::of(&socket).expect("the address families");
        assert!(
            families.supports(DEFAULT_ROUTE_PROBES[0])
                && !families.supports(DEFAULT_ROUTE_PROBES[1])
        );
    }
}
