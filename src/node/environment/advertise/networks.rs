//! Lists the directly attached networks, whether or not they route to other networks. Works only on Linux; on other
//! systems the list is empty.
use std::fs::read_to_string;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

/// Any port works, because nothing is sent.
const PORT: u16 = 9;

/// A directly attached network.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalNetwork {
    /// Any address in it.
    pub(super) address: SocketAddr,
    /// A bridge serves containers, and other machines can't reach it.
    pub(super) is_bridge: bool,
}

/// Returns the networks, with the bridges last.
pub(super) fn local_networks() -> Vec<LocalNetwork> {
    let read = |path| read_to_string(path).unwrap_or_default();
    let (v4, v6) = (read("/proc/net/route"), read("/proc/net/if_inet6"));
    let addresses =
        v4.lines().filter_map(parse_route).chain(v6.lines().filter_map(parse_ipv6_address));

    let mut networks = Vec::from_iter(addresses.map(|(device, ip)| LocalNetwork {
        address: SocketAddr::new(ip, PORT),
        is_bridge: Path::new("/sys/class/net").join(device).join("bridge").exists(),
    }));
    networks.sort_by_key(|network| network.is_bridge);
    networks
}

/// Parses a line of `/proc/net/route`. Returns the device and the first address of its network.
fn parse_route(line: &str) -> Option<(&str, IpAddr)> {
    let [device, destination, gateway, _, _, _, _, mask] = fields(line)?;
    // The bytes are in network order, but are printed as a native-endian number.
    let parse_hex = |hex| Some(Ipv4Addr::from(u32::from_str_radix(hex, 16).ok()?.to_ne_bytes()));
    let (destination, gateway, mask) =
        (parse_hex(destination)?, parse_hex(gateway)?, parse_hex(mask)?);
    let first = if mask.is_broadcast() { destination.to_bits() } else { destination.to_bits() | 1 };
    let is_attached =
        gateway.is_unspecified() && !destination.is_unspecified() && !destination.is_link_local();
    is_attached.then_some((device, Ipv4Addr::from_bits(first).into()))
}

/// Parses a line of `/proc/net/if_inet6`. Returns the device and the address, if it has global scope.
fn parse_ipv6_address(line: &str) -> Option<(&str, IpAddr)> {
    let [address, _, _, scope, _, device] = fields(line)?;
    let address = Ipv6Addr::from_bits(u128::from_str_radix(address, 16).ok()?);
    (scope == "00").then_some((device, address.into()))
}

/// Returns the first `N` fields of a line, or `None` if it has fewer.
fn fields<const N: usize>(line: &str) -> Option<[&str; N]> {
    line.split_whitespace().take(N).collect::<Vec<_>>().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn routes_without_a_gateway_are_local_networks() {
        let parse = |line| parse_route(line).map(|(device, ip)| format!("{device} {ip}"));
        let check = |line, expected: Option<&str>| assert_eq!(parse(line).as_deref(), expected);
        check("Iface Destination Gateway Flags RefCnt Use Metric Mask MTU", None);
        check("eth0 00000000 0100050A 0003 0 0 0 00000000 0 0 0", None);
        check("eth0 0000060A 0100050A 0003 0 0 0 00FFFFFF 0 0 0", None);
        check("eth0 0000050A 00000000 0001 0 0 0 00FFFFFF 0 0 0", Some("eth0 10.5.0.1"));
        check("eth1 0800050A 00000000 0005 0 0 0 FFFFFFFF 0 0 0", Some("eth1 10.5.0.8"));
        check("eth0 0000FEA9 00000000 0001 0 0 0 0000FFFF 0 0 0", None);
    }

    #[test]
    fn link_local_and_loopback_addresses_are_skipped() {
        let parse = |line| parse_ipv6_address(line).map(|(device, ip)| format!("{device} {ip}"));
        let global = parse("fd770000000000000000000000000001 02 40 00 80     eth0");
        assert_eq!(global.as_deref(), Some("eth0 fd77::1"));
        assert_eq!(parse("fe80000000000000000000000000abcd 02 40 20 80     eth0"), None);
        assert_eq!(parse("00000000000000000000000000000001 01 80 10 80       lo"), None);
    }
}
