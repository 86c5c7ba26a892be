//! Validates the ports for application processes: their addresses, their passwords and the shared namespace.
use crate::ports::PASSWORD_BYTES_MIN;
use crate::{Config, GatewayWorkerConfig, PortAddress, PortProtocol, PortsConfig};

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
        problems.extend(self.workers_exposure_error());
        if redis.tls.cert.is_some() != redis.tls.key.is_some() {
            problems.push(
                "`redis.tls.cert` and `redis.tls.key` require each other: set both or neither"
                    .to_owned(),
            );
        }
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
        let further = self.gatewayworker.listeners.0.iter();
        let mut taken: Vec<_> = others
            .into_iter()
            .chain(further.map(|it| ("gatewayworker.listeners.listen", Some(it.listen))))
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

    /// The rule of the Redis port: an address that others can reach needs a secret that they can't guess.
    fn workers_exposure_error(&self) -> Option<String> {
        let GatewayWorkerConfig { listen, workers_listen, secret, .. } = &self.gatewayworker;
        let is_public = listen.is_some() && PortAddress::Tcp(*workers_listen).is_public();
        let is_strong = secret.as_ref().is_some_and(|it| it.expose().len() >= PASSWORD_BYTES_MIN);

        (is_public && !is_strong).then(|| format!(
            "`gatewayworker.workers_listen` is {workers_listen}, where anyone who can reach it could read all sessions and write to all clients: set `gatewayworker.secret` to at least {PASSWORD_BYTES_MIN} characters from `orbweb secret`, and `secretKey` in your workers and GatewayClient to the same; or listen on 127.0.0.1"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::find_setting;
    use crate::value::Raw;

    fn conflicts(pairs: &[(&str, &str)]) -> String {
        let mut config = Config::default();
        for (key, value) in pairs {
            let setting = find_setting(key).expect(key);
            assert!(setting.set(&mut config, Raw::Text(value)), "{key} = {value}");
        }
        let mut problems = Vec::new();
        config.port_conflicts(&mut problems);
        problems.join("\n")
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
    fn a_public_port_for_workers_needs_a_long_secret() {
        let (clients, secret) = (("gatewayworker.listen", "0.0.0.0:8282"), "gatewayworker.secret");
        for address in ["0.0.0.0:1236", "10.0.0.1:1236", "[::]:1236"] {
            let workers = ("gatewayworker.workers_listen", address);
            assert!(conflicts(&[clients, workers]).contains("set `gatewayworker.secret`"));
            assert!(conflicts(&[clients, workers, (secret, "")]).contains("at least 16"));
            assert!(conflicts(&[clients, workers, (secret, "short")]).contains("at least 16"));
            assert_eq!(conflicts(&[clients, workers, (secret, "0123456789abcdef")]), "");
            assert_eq!(conflicts(&[workers]), "", "the port is closed");
        }
        assert_eq!(conflicts(&[clients]), "", "the default is on loopback");
    }

    #[test]
    fn a_certificate_needs_its_key() {
        assert!(conflicts(&[("redis.tls.cert", "/a")]).ends_with("set both or neither"));
        assert_eq!(conflicts(&[("redis.tls.cert", "/a"), ("redis.tls.key", "/b")]), "");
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
