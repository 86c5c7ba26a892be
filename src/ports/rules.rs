//! The settings of the ports that a reload changes: limits and passwords.
use super::PortProtocol;
use crate::config::{ApiKey, ApiRight, Config, PortLimits};

/// What a connection may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PortRights {
    /// Send messages.
    pub publish: bool,
    /// Subscribe, and read values.
    pub read: bool,
    /// Change values.
    pub manage: bool,
}

impl PortRights {
    /// Everything.
    pub const ALL: Self = Self { publish: true, read: true, manage: true };

    pub(super) fn of(key: &ApiKey) -> Self {
        let has = |right| key.rights.contains(&right);
        Self {
            publish: has(ApiRight::Publish),
            read: has(ApiRight::Read),
            manage: has(ApiRight::Manage),
        }
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub struct PortRules {
    redis: RulesOfPort,
    workerman: RulesOfPort,
}

#[derive(Clone, Debug)]
pub(super) struct RulesOfPort {
    pub(super) connections_max: u64,
    pub(super) unread_bytes_max: usize,
    /// `None` = no password is needed. With an empty list, nobody comes in.
    pub(super) passwords: Option<Vec<ApiKey>>,
}

impl PortRules {
    /// The rules in a configuration whose secrets have been read.
    pub fn of(config: &Config) -> Self {
        let redis = &config.ports.redis;
        let own = redis.password.iter().map(ApiKey::unnamed);
        let of_api = config.api.keys.all().into_iter().filter(|_| redis.api_keys);
        let passwords = redis.has_password().then(|| own.chain(of_api).collect());
        Self {
            redis: RulesOfPort::new(redis.limits, passwords),
            workerman: RulesOfPort::new(config.ports.workerman.limits, None),
        }
    }

    pub(super) fn of_port(&self, protocol: PortProtocol) -> &RulesOfPort {
        match protocol {
            PortProtocol::Redis => &self.redis,
            PortProtocol::Channel | PortProtocol::GlobalData => &self.workerman,
        }
    }
}

impl RulesOfPort {
    fn new(limits: PortLimits, passwords: Option<Vec<ApiKey>>) -> Self {
        Self {
            connections_max: limits.connections_max.into(),
            unread_bytes_max: usize::try_from(limits.unread_max.0).unwrap_or(usize::MAX),
            passwords,
        }
    }
}
