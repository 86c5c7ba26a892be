//! Checks that concern more than one knob. Contradictions are errors; probable mistakes are warnings.
use std::net::SocketAddr;
use std::time::Duration;

use humantime_serde::re::humantime::format_duration;

use super::channels::{NAMESPACE_NAMES, is_namespace_name};
use super::error::Problem;
use super::rights::Rights;
use super::web_origin::OriginPattern;
use super::{Config, GatewayWorkerConfig, Namespace, SlowReader};

impl Config {
    /// The contradictions between knobs; empty if there are none.
    pub(super) fn conflicts(&self) -> Vec<Problem> {
        let mut found = Vec::new();
        self.secret_conflicts(&mut found);
        self.mesh_conflicts(&mut found);
        self.client_conflicts(&mut found);
        self.gatewayworker_conflicts(&mut found);
        self.pusher_conflicts(&mut found);
        self.port_conflicts(&mut found);
        self.hook_conflicts(&mut found);
        self.event_conflicts(&mut found);
        if self.data_sync.is_zero() && self.data_dir.is_none() {
            found.push(
                "`data_sync` is 0s, so nothing is acknowledged before it is on disks: set `data_dir`, too"
                    .to_owned(),
            );
        }
        for name in self.channels.namespaces.keys() {
            if !is_namespace_name(name) {
                found.push(format!("the namespace {name:?} must have a name of {NAMESPACE_NAMES}"));
            }
        }
        channel_conflicts("channels", &self.channels.plain, &mut found);
        channel_conflicts("inbox", &self.channels.inbox, &mut found);
        for (name, namespace) in &self.channels.namespaces {
            channel_conflicts(&format!("namespaces.{name}"), namespace, &mut found);
        }
        found.into_iter().map(Problem::Conflict).chain(self.weak_secrets()).collect()
    }

    /// Warnings of settings that are allowed, but probably a mistake.
    pub fn warnings(&self) -> Vec<String> {
        let mut found = self.published_secrets();
        found.extend(self.weak_warnings());
        if self.dev {
            found.push("`dev` is on: everybody may be every user and do everything".to_owned());
        } else if !self.takes_tokens()
            && !self.client.allow_anonymous
            && self.client.connect_hook.get().is_none()
            && self.gatewayworker.listen.is_none()
            && self.pusher.apps.0.is_empty()
            && self.ports.open().next().is_none()
        {
            found.push(
                "no client can connect: set `token.hmac_secret`, `client.connect_hook` or `client.allow_anonymous`, or try `--dev`"
                    .to_owned(),
            );
        }
        found.extend(self.log.level.warnings());
        found.extend(self.hook_warning());
        let (notice, most) = (self.drain_notice, self.drain_timeout / 2);
        if notice > most && self.origins.contains_key("drain_notice") {
            found.push(format!(
                "`drain_notice` is {}, and the node gives only {}, half of `drain_timeout`: raise that, too",
                format_duration(notice),
                format_duration(most)
            ));
        }
        found.extend(self.jwks_warning());
        found.extend(self.prefix_warning());
        let GatewayWorkerConfig { listen, workers_listen, secret, .. } = &self.gatewayworker;
        if listen.is_some() && secret.is_none() && !workers_listen.ip().is_loopback() {
            found.push(format!(
                "`gatewayworker.workers_listen` is {workers_listen}, and without `gatewayworker.secret` everybody who reaches it may do everything with all clients"
            ));
        }
        let channels = &self.channels;
        found.extend(idle_rights("channels", &channels.plain));
        found.extend(idle_rights("inbox", &channels.inbox));
        for (name, namespace) in &channels.namespaces {
            found.extend(idle_rights(&format!("namespaces.{name}"), namespace));
        }
        let listed = self.client.allowed_origins.iter().filter(|entry| *entry != "*");
        for (entry, reason) in
            listed.filter_map(|entry| Some((entry, OriginPattern::parse(entry).err()?)))
        {
            found.push(format!(
                "`client.allowed_origins` has {entry:?}, which can never match: {reason}"
            ));
        }
        found
    }

    /// A secret and a file for it in the same layer; see [`Config::settle_secrets`].
    fn secret_conflicts(&self, found: &mut Vec<String>) {
        let (token, api, redis) = (&self.token, &self.api, &self.ports.redis);
        for (text, set, file) in [
            ("secret", self.secret.is_some(), &self.secret_file),
            ("previous_secret", self.previous_secret.is_some(), &self.previous_secret_file),
            ("token.hmac_secret", token.hmac_secret.is_some(), &token.hmac_secret_file),
            ("api.keys", !api.keys.plain.is_empty(), &api.keys_file),
            ("redis.password", redis.password.is_some(), &redis.password_file),
            ("outbox.database", self.outbox.database.is_some(), &self.outbox.database_file),
        ] {
            if set && file.is_some() {
                found.push(format!(
                    "`{text}` and `{text}_file` exclude each other: give one of them"
                ));
            }
        }
        found.extend(api.keys.doubled());
    }

    fn mesh_conflicts(&self, found: &mut Vec<String>) {
        let named = [
            ("join", !self.join.is_empty()),
            ("mesh_listen", self.mesh_listen.is_some()),
            ("mesh_advertise", self.mesh_advertise.is_some()),
            ("tls.ca", self.tls.ca.is_some()),
            ("previous_secret", self.previous_secret.is_some()),
            ("previous_secret_file", self.previous_secret_file.is_some()),
        ];
        for (key, _) in named.iter().filter(|(_, set)| *set && !self.has_secret()) {
            found.push(format!(
                "`{key}` ({}) needs the cluster's secret: make one with `orbweb secret` and give it to every node by `secret_file` (or ORBWEB_SECRET)",
                self.origin(key)
            ));
        }
        if self.secret.is_some() && self.secret == self.previous_secret {
            found.push("`previous_secret` is the same as `secret`: drop it".to_owned());
        }
        let tls = [&self.tls.ca, &self.tls.cert, &self.tls.key];
        if tls.iter().any(|file| file.is_some()) && tls.iter().any(|file| file.is_none()) {
            found.push(
                "`tls.ca`, `tls.cert` and `tls.key` go together: give all or none".to_owned(),
            );
        }
        let unspecified = self.mesh_advertise.as_ref().and_then(|mesh| mesh.literal());
        if unspecified.is_some_and(|address| address.ip().is_unspecified()) {
            found.push(
                "`mesh_advertise` must be an address that peers can dial, not the unspecified one that `mesh_listen` may have"
                    .to_owned(),
            );
        }
    }

    fn client_conflicts(&self, found: &mut Vec<String>) {
        let (client, listen) = (&self.client, self.listen);
        if let Some(admin) = self.admin_listen.filter(|admin| overlap(*admin, listen)) {
            found.push(format!(
                "`admin_listen` ({admin}) needs another port than `listen` ({listen}): leave it out to serve all on one"
            ));
        }
        if client.tls.cert.is_some() != client.tls.key.is_some() {
            found.push(
                "`client.tls.cert` and `client.tls.key` go together: give both or none".to_owned(),
            );
        }
        if self.dev && !listen.ip().is_loopback() && !self.dev_anywhere {
            found.push(format!(
                "`dev` lets everybody be every user, and `listen` is {listen}, which others can reach: listen on 127.0.0.1, or say `dev_anywhere` (--dev-anywhere)"
            ));
        }
        if self.dev_anywhere && !self.dev {
            found.push("`dev_anywhere` means nothing without `dev`".to_owned());
        }
        let session = &self.session;
        if session.ttl <= session.offline_after {
            let (ttl, after) = (shown(session.ttl), shown(session.offline_after));
            found.push(format!(
                "`session.ttl` ({ttl}) must be longer than `session.offline_after` ({after})"
            ));
        }
        if client.pong_timeout >= client.ping_interval {
            let (pong, ping) = (shown(client.pong_timeout), shown(client.ping_interval));
            found.push(format!(
                "`client.pong_timeout` ({pong}) must be shorter than `client.ping_interval` ({ping})"
            ));
        }
    }

    fn gatewayworker_conflicts(&self, found: &mut Vec<String>) {
        let GatewayWorkerConfig { listen, workers_listen, workers_advertise, .. } =
            self.gatewayworker;
        let Some(listen) = listen else { return };
        if overlap(listen, workers_listen) {
            found.push(format!(
                "`gatewayworker.workers_listen` ({workers_listen}) needs another port than `gatewayworker.listen` ({listen})"
            ));
        }
        if overlap(listen, self.listen) {
            found.push(format!(
                "`gatewayworker.listen` ({listen}) needs another port than `listen` ({}): clients of GatewayWorker speak another protocol",
                self.listen
            ));
        }
        for (key, address, other_key, other) in [
            ("listen", listen, "admin_listen", self.admin_listen),
            ("workers_listen", workers_listen, "admin_listen", self.admin_listen),
            ("workers_listen", workers_listen, "listen", Some(self.listen)),
        ] {
            if let Some(other) = other.filter(|other| overlap(address, *other)) {
                found.push(format!(
                    "`gatewayworker.{key}` ({address}) needs another port than `{other_key}` ({other})"
                ));
            }
        }
        if let Some(name) = &self.gatewayworker.namespace
            && !self.channels.namespaces.contains_key(name)
        {
            found.push(format!(
                "`gatewayworker.namespace` is {name:?}, and there is no table `[namespaces.{name}]`"
            ));
        }
        found.extend(self.gatewayworker.lonely_register());
        if workers_listen.is_ipv6() && workers_advertise.is_none() {
            found.push(format!(
                "`gatewayworker.workers_listen` is {workers_listen}, and ids of clients have room for an IPv4 address only: set `gatewayworker.workers_advertise`"
            ));
        }
    }
}

impl GatewayWorkerConfig {
    /// The problem that a Register tells workers on other machines an address that only this one can reach.
    fn lonely_register(&self) -> Option<String> {
        let (key, told) = match self.workers_advertise {
            Some(address) => ("workers_advertise", address.into()),
            None => ("workers_listen", self.workers_listen),
        };
        let register = self.registers.iter().find(|register| !register.ip().is_loopback())?;
        told.ip().is_loopback().then(|| format!(
            "`gatewayworker.registers` has {register}, whose workers may be on other machines and can't reach this one at {told}: set `gatewayworker.{key}` to its private address"
        ))
    }
}

/// Whether two listeners can't have both addresses.
pub(super) fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let (a, b) = (one.ip(), other.ip());
    let same_host = a == b || a.is_unspecified() || b.is_unspecified();
    same_host && one.port() == other.port() && one.port() != 0
}

fn channel_conflicts(group: &str, options: &Namespace, found: &mut Vec<String>) {
    let sized = options.history_size > 0;
    let timed = options.history_ttl > Duration::ZERO;
    let size_set = format!("`{group}.history_size` ({})", options.history_size);
    let ttl_set = format!("`{group}.history_ttl` ({})", shown(options.history_ttl));
    if sized && !timed {
        found.push(format!("{size_set} needs `{group}.history_ttl`"));
    }
    if timed && !sized {
        found.push(format!("{ttl_set} needs `{group}.history_size`; with 0 nothing is kept"));
    }
    if options.delta && options.slow_reader != SlowReader::Disconnect {
        found.push(format!(
            "`{group}.delta` needs `{group}.slow_reader = \"disconnect\"`: a client that misses a publication can't make the next one out of what changed"
        ));
    }
    let (history, presence) = (options.rights.history, options.rights.presence);
    for (key, set, need, given) in [
        ("recovery", options.recovery, "history_size", sized),
        ("allow_history", options.allow_history, "history_size", sized),
        ("allow_history_for_client", history.clients, "history_size", sized),
        ("allow_history_for_subscriber", history.subscribers, "history_size", sized),
        ("allow_presence", options.allow_presence, "presence", options.presence),
        ("allow_presence_for_client", presence.clients, "presence", options.presence),
        ("allow_presence_for_subscriber", presence.subscribers, "presence", options.presence),
    ] {
        if set && !given {
            found.push(format!("`{group}.{key}` needs `{group}.{need}`"));
        }
    }
}

/// Warnings of rights that change nothing, because another option gives them already or is missing.
fn idle_rights(group: &str, options: &Namespace) -> Vec<String> {
    let Rights { subscribe, publish, presence, history, .. } = options.rights;
    let rights = [
        ("subscribe", options.allow_subscribe, subscribe, subscribe.clients),
        ("publish", options.allow_publish, publish, publish.subscribers),
        ("presence", options.allow_presence, presence, presence.subscribers),
        ("history", options.allow_history, history, history.subscribers),
    ];
    let mut found = Vec::new();
    for (right, to_all, holders, again) in rights {
        let option = format!("{group}.allow_{right}");
        if holders.anonymous && !holders.clients && !holders.subscribers {
            found.push(format!(
                "`{option}_for_anonymous` does nothing alone: it extends `{option}_for_client` to anonymous clients"
            ));
        }
        if to_all && again {
            let who = if right == "subscribe" { "client" } else { "subscriber" };
            found.push(format!(
                "`{option}_for_{who}` does nothing, because `{option}` gives more: anonymous clients may, too"
            ));
        }
    }
    found
}

fn shown(duration: Duration) -> String {
    humantime_serde::re::humantime::format_duration(duration).to_string()
}
