//! Settings of the ports for backend processes: `[redis]`, `[workerman]` and `[processes]`.
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use toml::Value;

use super::address::{HostPort, addresses_overlap};
use super::client::ClientTls;
use super::declaration::declare_settings;
use super::secret::SecretString;
use super::size::ByteSize;
use super::value::{Raw, SettingValue};
use orbweb_protocol::time::REQUEST_TIMEOUT_MS_MAX;

/// Minimum password length for a port that other machines can reach. They can try very many passwords per second.
pub(super) const PASSWORD_BYTES_MIN: usize = 16;
const CONNECTIONS_ALLOWED: &str = "a whole number from 1";

orbweb_protocol::named_enum! {
    /// A protocol for backend processes.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum PortProtocol,
    /// The protocol's name in logs, metrics and listings.
    name {
        /// The Redis protocol.
        Redis: "redis",
        /// Workerman's Channel protocol.
        Channel: "channel",
        /// Workerman's GlobalData protocol.
        GlobalData: "global_data",
    }
}

impl PortProtocol {
    /// The setting that enables this protocol's port.
    pub fn listen_key(self) -> &'static str {
        match self {
            Self::Redis => "redis.listen",
            Self::Channel => "workerman.channel_listen",
            Self::GlobalData => "workerman.global_data_listen",
        }
    }
}

/// An advertised host and port. The port is mandatory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AdvertisedAddress(pub HostPort);

impl SettingValue for AdvertisedAddress {
    const ALLOWED: &'static str = "HOST:PORT";

    fn read(raw: Raw<'_>) -> Option<Self> {
        let address = HostPort::read(raw)?;
        raw.text()?.ends_with(&format!(":{}", address.port)).then_some(Self(address))
    }

    fn show(&self) -> Option<Value> {
        self.0.show()
    }
}

/// The listen address of a port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PortAddress {
    /// A TCP address.
    Tcp(SocketAddr),
    /// A Unix socket.
    Unix(PathBuf),
}

declare_settings! {
    /// The settings of all ports for application processes.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct PortsConfig in "processes." {
        /// The Redis-compatible port.
        pub redis: RedisConfig => table(RedisConfig::settings());
        /// The ports for Workerman's Channel and GlobalData.
        pub workerman: WorkermanConfig => table(WorkermanConfig::settings());
        /// A namespace whose channels backend processes on the Redis or Workerman ports share with clients. A message
        /// that a process publishes to `NAMESPACE:x` on these ports also reaches the clients of that channel, and the
        /// channel's publications reach the processes that are subscribed to its name. Must be the same on all nodes.
        /// Default: none.
        pub shared_namespace: Option<String> => cluster_wide;
    }
}

declare_settings! {
    /// The settings of the Redis-compatible port.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct RedisConfig in "redis." {
        /// Listen address of the Redis-compatible port for backend processes, such as 6379. An address that other
        /// machines can reach requires `redis.password` or `redis.api_keys`. A Unix socket is accessible to the node's
        /// user and group. Default: none, the port is closed.
        pub listen: Option<PortAddress>;
        /// The address that is advertised to clients that query a node as their Sentinel. Default: `redis.listen`; if
        /// that is 0.0.0.0, its port on the address advertised to other nodes.
        pub advertise: Option<AdvertisedAddress>;
        /// The password for the Redis port; it grants all permissions. At least 16 characters if other machines can reach
        /// the port. Without `redis.tls.cert`, it is sent unencrypted. Default: none.
        pub password: Option<SecretString> =>
            allowed("a non-empty string"),
            check(|password| password.as_ref().is_none_or(|it| !it.expose().is_empty())), secret,
            reloadable;
        /// A file that contains this password, instead of `redis.password`.
        pub password_file: Option<PathBuf> => reloadable;
        /// Whether each key in `api.keys` is also a password for the Redis port. The permission `publish` allows publishing,
        /// `read` allows subscribing and reading values, and `manage` allows writing values. A write that returns a
        /// value or its length, such as `INCR`, needs `manage` and `read`.
        pub api_keys: bool = false => reloadable;
        /// How long commands [wait](redis.md#failover) while this node can't serve, as they would for a Redis that is cut
        /// off. Sentinel and cluster clients don't wait. With 0s, all clients get an error within 5 s.
        pub outage_wait: Duration = Duration::from_secs(55) =>
            allowed("a duration from 0s to 1m"),
            check(|wait| wait.as_millis() <= REQUEST_TIMEOUT_MS_MAX.into());
        /// The master name that clients query a Sentinel for. Must be the same on all nodes.
        pub sentinel_name: String = "mymaster".to_owned() =>
            allowed("a string without spaces"),
            check(|name| !name.is_empty() && !name.contains(char::is_whitespace)), cluster_wide;
        /// Connection limits.
        pub limits: PortLimits => table(PortLimits::redis());
        /// TLS on the port.
        pub tls: ClientTls => table(ClientTls::redis());
    }
}

declare_settings! {
    /// The certificate files in `[redis.tls]`.
    fn redis() for ClientTls in "redis.tls." {
        /// The server certificate (PEM) of the Redis port, followed by its intermediate certificates. If set, the port
        /// accepts only TLS: rediss://. The node reloads the file when it changes. Requires `redis.tls.key`. Default:
        /// none, processes connect without TLS.
        cert;
        /// The unencrypted private key (PEM) for `redis.tls.cert`.
        key;
    }
}

declare_settings! {
    /// The ports for Workerman's Channel and GlobalData.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct WorkermanConfig in "workerman." {
        /// Listen address at which this node acts as a Workerman Channel server for PHP processes, such as 2206.
        /// Default: none, the port is closed.
        pub channel_listen: Option<PortAddress>;
        /// Listen address at which this node acts as a GlobalData server, such as 2207. Default: none, the port is
        /// closed.
        pub global_data_listen: Option<PortAddress>;
        /// Allows the Channel and GlobalData ports on addresses that other machines can reach. Their protocols have no
        /// authentication, and PHP unserializes what it receives, so make them reachable only from your own machines.
        pub listen_anywhere: bool = false;
        /// Connection limits for each of the two ports.
        pub limits: PortLimits => table(PortLimits::workerman());
    }
}

/// Connection limits of one port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PortLimits {
    /// Maximum number of connections.
    pub connections_max: u32,
    /// Maximum bytes queued for one connection.
    pub unread_max: ByteSize,
}

impl Default for PortLimits {
    fn default() -> Self {
        Self { connections_max: 10_000, unread_max: ByteSize(32 << 20) }
    }
}

declare_settings! {
    /// The limits in `[redis]`.
    fn redis() for PortLimits in "redis." {
        /// Maximum number of connections on the Redis port. Each counts as 20 KiB (84 KiB with TLS) towards `memory_max`.
        connections_max => allowed(CONNECTIONS_ALLOWED), check(|count| *count > 0), reloadable;
        /// Maximum bytes of messages queued for a subscriber. Beyond that, its connection is closed. So is the
        /// connection of a process that has more bytes of replies waiting, and reads nothing for 2 s.
        unread_max =>
            allowed("a size from 1MiB to 1GiB, or a number of bytes"),
            check(|size| (1 << 20..=1 << 30).contains(&size.0)), reloadable;
    }
}

declare_settings! {
    /// The limits in `[workerman]`.
    fn workerman() for PortLimits in "workerman." {
        /// Maximum number of connections on each of the Channel and GlobalData ports.
        connections_max => allowed(CONNECTIONS_ALLOWED), check(|count| *count > 0), reloadable;
    }
}

impl PortAddress {
    /// Whether other machines may be able to reach the address.
    pub fn is_public(&self) -> bool {
        matches!(self, Self::Tcp(address) if !address.ip().to_canonical().is_loopback())
    }

    /// Whether the two addresses can't be bound at the same time.
    pub(super) fn collides_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Tcp(one), Self::Tcp(other)) => addresses_overlap(*one, *other),
            _ => self == other,
        }
    }
}

impl fmt::Display for PortAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

impl SettingValue for PortAddress {
    const ALLOWED: &'static str = "a port on 127.0.0.1, an IP address with a port, or unix:/PATH";

    fn read(raw: Raw<'_>) -> Option<Self> {
        if let Some(port) = u16::read(raw) {
            return Some(Self::Tcp((Ipv4Addr::LOCALHOST, port).into()));
        }
        let text = raw.text()?;
        match text.strip_prefix("unix://").or_else(|| text.strip_prefix("unix:")) {
            Some(path) => path.starts_with('/').then(|| Self::Unix(path.into())),
            None => text.parse().ok().map(Self::Tcp),
        }
    }

    fn show(&self) -> Option<Value> {
        Some(Value::String(self.to_string()))
    }
}

impl RedisConfig {
    /// Whether connections must authenticate.
    pub fn has_password(&self) -> bool {
        self.password.is_some() || self.password_file.is_some() || self.api_keys
    }

    /// Reports that other machines could use the port at `listen` without a password, or could guess the password.
    pub fn exposure_error(&self, listen: Option<&PortAddress>) -> Option<String> {
        let listen = listen.filter(|listen| listen.is_public())?;
        if !self.has_password() {
            return Some(format!(
                "`redis.listen` is {listen}, where anyone who can reach it could read and change all values: set `redis.password` or `redis.api_keys`, or listen on 127.0.0.1"
            ));
        }
        let is_short = self.password.as_ref()?.expose().len() < PASSWORD_BYTES_MIN;
        is_short.then(|| format!(
            "`redis.listen` is {listen}, which others can reach, so `redis.password` needs at least {PASSWORD_BYTES_MIN} characters: generate one with `orbweb secret`"
        ))
    }
}

impl PortsConfig {
    /// The addresses of the enabled ports.
    pub fn enabled(&self) -> impl Iterator<Item = (PortProtocol, &PortAddress)> {
        let all = [
            (PortProtocol::Redis, &self.redis.listen),
            (PortProtocol::Channel, &self.workerman.channel_listen),
            (PortProtocol::GlobalData, &self.workerman.global_data_listen),
        ];
        all.into_iter().filter_map(|(protocol, address)| Some((protocol, address.as_ref()?)))
    }

    /// Maximum number of connections across all enabled ports.
    pub fn connections_max(&self) -> u64 {
        let limits = |protocol| match protocol {
            PortProtocol::Redis => self.redis.limits,
            PortProtocol::Channel | PortProtocol::GlobalData => self.workerman.limits,
        };
        self.enabled().map(|(protocol, _)| u64::from(limits(protocol).connections_max)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_port_is_on_loopback() {
        let displayed = |raw| PortAddress::read(raw).map(|address| address.to_string());
        assert_eq!(displayed(Raw::Toml(&Value::Integer(6379))).as_deref(), Some("127.0.0.1:6379"));
        for (text, expected) in [
            ("2206", Some("127.0.0.1:2206")),
            ("[::]:1", Some("[::]:1")),
            ("unix:/run/a", Some("unix:/run/a")),
            ("unix:///run/a", Some("unix:/run/a")),
            ("unix:a", None),
            ("70000", None),
            ("0.0.0.0", None),
        ] {
            assert_eq!(displayed(Raw::Text(text)).as_deref(), expected, "{text}");
        }
    }
}
