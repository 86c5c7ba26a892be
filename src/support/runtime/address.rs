//! Maps a peer's IP address to the key of per-address limits.
use std::net::{IpAddr, Ipv6Addr};

/// The address to which a client's limits apply. An IPv6 client can use any address in its /64 network, so only the
/// network counts.
pub fn client_network(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(ip: &str) -> String {
        client_network(ip.parse().expect("an address")).to_string()
    }

    #[test]
    fn addresses_of_one_ipv6_network_are_one_client() {
        assert_eq!(["2001:db8::1", "2001:db8::2:3"].map(network), ["2001:db8::"; 2]);
        assert_eq!(network("2001:db8:0:1::1"), "2001:db8:0:1::");
    }

    #[test]
    fn an_ipv4_client_of_a_dual_stack_listener_keeps_its_address() {
        assert_eq!(["10.0.0.1", "::ffff:10.0.0.1"].map(network), ["10.0.0.1"; 2]);
    }
}
