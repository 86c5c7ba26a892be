//! The reloadable settings of the ports: limits and passwords.
use serde::{Deserialize, Serialize};

use super::PortProtocol;
use orbweb_config::{ApiKey, ApiRight, Config, PortLimits};

/// Workerman's ports have no setting for this limit. It allows several of the largest frames.
const WORKERMAN_UNREAD_BYTES_MAX: usize = 64 << 20;

/// The access rights of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PortRights {
    /// May publish messages.
    pub publish: bool,
    /// May subscribe and read values.
    pub read: bool,
    /// May write values.
    pub manage: bool,
}

impl PortRights {
    /// All rights.
    pub const ALL: Self = Self { publish: true, read: true, manage: true };

    pub(super) fn from_key(key: &ApiKey) -> Self {
        let has = |right| key.rights.contains(&right);
        Self {
            publish: has(ApiRight::Publish),
            read: has(ApiRight::Read),
            manage: has(ApiRight::Manage),
        }
    }
}

/// The limits and passwords of all ports.
#[derive(Clone, Debug)]
pub struct PortSettings {
    redis: ProtocolSettings,
    workerman: ProtocolSettings,
}

#[derive(Clone, Debug)]
pub(super) struct ProtocolSettings {
    pub(super) connections_max: u64,
    /// Maximum number of bytes that may wait for a connection, in its write buffer or its message queue.
    pub(super) unread_bytes_max: usize,
    /// `None` means that no password is required. An empty list admits no client.
    pub(super) passwords: Option<Vec<ApiKey>>,
}

impl PortSettings {
    /// Extracts the settings from a configuration whose secrets are already loaded.
    pub fn from_config(config: &Config) -> Self {
        let redis = &config.ports.redis;
        let port_password = redis.password.iter().map(ApiKey::unnamed);
        let api_keys = config.api.keys.all().into_iter().filter(|_| redis.api_keys);
        let passwords = redis.has_password().then(|| port_password.chain(api_keys).collect());
        Self {
            redis: ProtocolSettings::new(redis.limits, passwords),
            workerman: ProtocolSettings {
                unread_bytes_max: WORKERMAN_UNREAD_BYTES_MAX,
                ..ProtocolSettings::new(config.ports.workerman.limits, None)
            },
        }
    }

    pub(super) fn for_protocol(&self, protocol: PortProtocol) -> &ProtocolSettings {
        match protocol {
            PortProtocol::Redis => &self.redis,
            PortProtocol::Channel | PortProtocol::GlobalData => &self.workerman,
        }
    }
}

impl ProtocolSettings {
    fn new(limits: PortLimits, passwords: Option<Vec<ApiKey>>) -> Self {
        Self {
            connections_max: limits.connections_max.into(),
            unread_bytes_max: usize::try_from(limits.unread_max.0).unwrap_or(usize::MAX),
            passwords,
        }
    }
}
