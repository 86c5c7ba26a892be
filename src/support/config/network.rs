//! IP networks in CIDR notation: an address with an optional prefix length.
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use super::address::AddressError;

/// All addresses that share a prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network {
    address: IpAddr,
    prefix_len: u8,
}

impl Network {
    /// Whether the network contains an address.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let same_family = address.is_ipv4() == self.address.is_ipv4();
        let differing_bits = to_u128(address) ^ to_u128(self.address);
        same_family
            && differing_bits
                .checked_shr((address_bits(address) - self.prefix_len).into())
                .unwrap_or(0)
                == 0
    }
}

/// Number of bits in an address of this family.
fn address_bits(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn to_u128(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => v4.to_bits().into(),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

impl FromStr for Network {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let (address, prefix_len) = match text.split_once('/') {
            Some((address, prefix_len)) => {
                (address, Some(prefix_len.parse().map_err(|_| AddressError)?))
            }
            None => (text, None),
        };
        let address: IpAddr = address.parse().map_err(|_| AddressError)?;
        let prefix_len = prefix_len.unwrap_or(address_bits(address));
        if prefix_len <= address_bits(address) {
            Ok(Self { address, prefix_len })
        } else {
            Err(AddressError)
        }
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix_len == address_bits(self.address) {
            true => write!(f, "{}", self.address),
            false => write!(f, "{}/{}", self.address, self.prefix_len),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_contains_the_addresses_with_its_prefix() {
        let contains = |network: &str, address: &str| {
            let network: Network = network.parse().expect(network);
            network.contains(address.parse().expect(address))
        };
        for (network, address) in [
            ("10.0.0.0/8", "10.255.0.1"),
            ("10.0.0.7/8", "10.1.1.1"),
            ("10.0.0.7", "10.0.0.7"),
            ("10.0.0.7", "::ffff:10.0.0.7"),
            ("0.0.0.0/0", "1.2.3.4"),
            ("fd00::/8", "fd12::1"),
            ("::/0", "::1"),
        ] {
            assert!(contains(network, address), "{network} {address}");
        }
        for (network, address) in [
            ("10.0.0.0/8", "11.0.0.1"),
            ("10.0.0.7", "10.0.0.8"),
            ("0.0.0.0/0", "::1"),
            ("fd00::/8", "fe00::1"),
        ] {
            assert!(!contains(network, address), "{network} {address}");
        }
    }

    #[test]
    fn invalid_networks_are_rejected() {
        for text in ["", "10.0.0.0/33", "::/129", "10.0.0/8", "10.0.0.0/", "host", "10.0.0.1:80"] {
            assert_eq!(text.parse::<Network>(), Err(AddressError), "{text}");
        }
        for text in ["10.0.0.0/8", "::1", "127.0.0.1"] {
            assert_eq!(text.parse::<Network>().map(|it| it.to_string()).as_deref(), Ok(text));
        }
    }
}
