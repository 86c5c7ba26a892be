//! Settings of the ports for application processes: `[redis]`, `[workerman]` and `[processes]`.
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use toml::Value;

use super::check::addresses_overlap;
use super::value::{Raw, SettingValue};
use super::{ByteSize, Config, GatewayWorkerConfig, HostPort, SecretString};

/// Minimum password length for a port that other machines can reach. They can try very many passwords per second.
const PASSWORD_BYTES_MIN: usize = 16;

orbweb_protocol::named_enum! {
    /// A protocol for application processes.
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

/// The settings of all ports for application processes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PortsConfig {
    /// The Redis-compatible port.
    pub redis: RedisConfig,
    /// The ports for Workerman's Channel and GlobalData.
    pub workerman: WorkermanConfig,
    /// The namespace whose channels processes share with clients.
    pub shared_namespace: Option<String>,
}

/// The settings of the Redis-compatible port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RedisConfig {
    /// The listen address; `None` = disabled.
    pub listen: Option<PortAddress>,
    /// The address at which processes reach the port, if it differs from the listen address.
    pub advertise: Option<AdvertisedAddress>,
    /// A password that grants all rights.
    pub password: Option<SecretString>,
    /// A file that contains the password.
    pub password_file: Option<PathBuf>,
    /// Whether API keys are accepted as passwords.
    pub api_keys: bool,
    /// The master name that clients query a Sentinel for.
    pub sentinel_name: String,
    /// Connection limits.
    pub limits: PortLimits,
}

/// The ports for Workerman's Channel and GlobalData.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WorkermanConfig {
    /// The listen address for Channel; `None` = disabled.
    pub channel_listen: Option<PortAddress>,
    /// The listen address for GlobalData; `None` = disabled.
    pub global_data_listen: Option<PortAddress>,
    /// Whether these may be addresses that other machines can reach.
    pub listen_anywhere: bool,
    /// Connection limits for each of the two ports.
    pub limits: PortLimits,
}

/// Connection limits of one port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PortLimits {
    /// Maximum number of connections.
    pub connections_max: u32,
    /// Maximum bytes queued for one connection.
    pub unread_max: ByteSize,
}

impl Default for RedisConfig {
    fn default() -> Self {
        Self {
            listen: None,
            advertise: None,
            password: None,
            password_file: None,
            api_keys: false,
            sentinel_name: "mymaster".to_owned(),
            limits: PortLimits::default(),
        }
    }
}

impl Default for PortLimits {
    fn default() -> Self {
        Self { connections_max: 10_000, unread_max: ByteSize(32 << 20) }
    }
}

impl PortAddress {
    /// Whether other machines may be able to reach the address.
    pub fn is_public(&self) -> bool {
        matches!(self, Self::Tcp(address) if !address.ip().to_canonical().is_loopback())
    }

    fn collides_with(&self, other: &Self) -> bool {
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

impl Config {
    pub(super) fn port_conflicts(&self, problems: &mut Vec<String>) {
        let PortsConfig { redis, workerman, shared_namespace } = &self.ports;
        if let Some(name) = shared_namespace
            && !self.channels.namespaces.contains_key(name)
        {
            problems.push(format!(
                "`processes.shared_namespace` is {name:?}, but there is no such namespace: add the table `[namespaces.{name}]`"
            ));
        }
        problems.extend(redis.exposure_error(redis.listen.as_ref()));
        if redis.api_keys && self.api.keys.is_empty() && self.api.keys_file.is_none() {
            problems.push(
                "`redis.api_keys` accepts API keys as passwords, but there are none: set `api.keys`"
                    .to_owned(),
            );
        }
        let GatewayWorkerConfig { listen, workers_listen, .. } = self.gatewayworker;
        let others = [
            ("listen", Some(self.listen)),
            ("admin_listen", self.admin_listen),
            ("gatewayworker.listen", listen),
            ("gatewayworker.workers_listen", listen.and(Some(workers_listen))),
        ];
        let mut taken: Vec<_> = others
            .into_iter()
            .filter_map(|(key, addr)| Some((key, PortAddress::Tcp(addr?))))
            .collect();
        for (protocol, address) in self.ports.enabled() {
            let key = protocol.listen_key();
            if protocol != PortProtocol::Redis && address.is_public() && !workerman.listen_anywhere
            {
                problems.push(format!(
                    "`{key}` is {address}, and the protocol has no password: anyone who can reach it can instantiate objects in your PHP processes. Listen on 127.0.0.1, or set `workerman.listen_anywhere` if only your own machines can reach that address"
                ));
            }
            if let Some((other, _)) = taken.iter().find(|(_, other)| other.collides_with(address)) {
                problems
                    .push(format!("`{key}` ({address}) needs a different address than `{other}`"));
            }
            taken.push((key, address.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::settings;

    fn conflicts(pairs: &[(&str, &str)]) -> String {
        let mut config = Config::default();
        for (key, value) in pairs {
            let setting = settings().find(|setting| setting.key == *key).expect(key);
            assert!(setting.set(&mut config, Raw::Text(value)), "{key} = {value}");
        }
        let mut problems = Vec::new();
        config.port_conflicts(&mut problems);
        problems.join("\n")
    }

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

    #[test]
    fn a_public_port_needs_a_password_or_an_explicit_opt_in() {
        let (redis, key) = (("redis.listen", "0.0.0.0:6379"), "0123456789abcdef");
        assert!(conflicts(&[redis]).contains("set `redis.password` or `redis.api_keys`"));
        assert!(conflicts(&[redis, ("redis.password", "short")]).contains("at least 16"));
        assert!(conflicts(&[redis, ("redis.api_keys", "true")]).contains("set `api.keys`"));
        assert_eq!(conflicts(&[redis, ("redis.password", key)]), "");
        assert_eq!(conflicts(&[redis, ("redis.api_keys", "true"), ("api.keys", key)]), "");
        assert_eq!(conflicts(&[("redis.listen", "6379"), ("redis.password", "short")]), "");
        for key in ["workerman.channel_listen", "workerman.global_data_listen"] {
            let public = (key, "10.0.0.1:2206");
            assert!(conflicts(&[public]).contains("`workerman.listen_anywhere`"));
            assert_eq!(conflicts(&[public, ("workerman.listen_anywhere", "true")]), "");
        }
    }

    #[test]
    fn the_shared_namespace_must_exist() {
        assert!(
            conflicts(&[("processes.shared_namespace", "chat")]).ends_with("`[namespaces.chat]`")
        );
    }

    #[test]
    fn each_port_needs_its_own_address() {
        let duplicate = [("redis.listen", "unix:/a"), ("workerman.channel_listen", "unix:/a")];
        assert!(conflicts(&duplicate).ends_with("a different address than `redis.listen`"));
        assert!(conflicts(&[("redis.listen", "8000")]).ends_with("than `listen`"));
        assert_eq!(conflicts(&[("redis.listen", "0"), ("workerman.channel_listen", "0")]), "");
    }
}
