//! Validation across several settings. Contradictions are errors; likely mistakes are warnings.
use std::time::Duration;

use humantime_serde::re::humantime::format_duration;

use super::address::addresses_overlap;
use super::channels::{NAMESPACE_NAME_ALLOWED, is_namespace_name};
use super::error::Problem;
use super::permissions::Permissions;
use super::web_origin::OriginPattern;
use super::{
    Config, GatewayWorkerConfig, ListenerProtocol, Namespace, RecoveryMode, SlowConsumerPolicy,
};

mod events;
mod hooks;
mod jwks;
mod ports;
mod pusher;

impl Config {
    /// The contradictions between settings; empty if there are none.
    pub(super) fn conflicts(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        self.secret_conflicts(&mut problems);
        self.mesh_conflicts(&mut problems);
        self.client_conflicts(&mut problems);
        self.gatewayworker_conflicts(&mut problems);
        self.pusher_conflicts(&mut problems);
        self.port_conflicts(&mut problems);
        self.hook_conflicts(&mut problems);
        self.event_conflicts(&mut problems);
        if self.data_sync.is_some_and(|it| it.is_zero()) && self.data_dir.is_none() {
            problems.push(
                "`data_sync` is 0s, so nothing is acknowledged before it is on disk, but `data_dir` is none: remove `data_sync`, or set a directory"
                    .to_owned(),
            );
        }
        for name in self.channels.namespaces.keys() {
            if !is_namespace_name(name) {
                problems.push(format!(
                    "the namespace {name:?} must have a name of {NAMESPACE_NAME_ALLOWED}"
                ));
            }
        }
        channel_conflicts("channels", &self.channels.without_namespace, &mut problems);
        channel_conflicts("inbox", &self.channels.inbox, &mut problems);
        for (name, namespace) in &self.channels.namespaces {
            channel_conflicts(&format!("namespaces.{name}"), namespace, &mut problems);
        }
        problems.into_iter().map(Problem::Conflict).chain(self.weak_secret_errors()).collect()
    }

    /// Warnings about settings that are allowed, but likely mistakes.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.example_secret_warnings();
        warnings.extend(self.weak_secret_warnings());
        warnings.extend(self.placeholder_warnings());
        if self.dev {
            warnings.push("`dev` is on: anyone can act as any user and do anything".to_owned());
        } else if !self.has_token_keys()
            && !self.client.allow_anonymous
            && self.client.connect_hook.get().is_none()
            && self.gatewayworker.listen.is_none()
            && self.pusher.apps.0.is_empty()
            && self.ports.enabled().next().is_none()
        {
            warnings.push(
                "no client can connect: set `token.hmac_secret`, `client.connect_hook` or `client.allow_anonymous`, or try `--dev`"
                    .to_owned(),
            );
        }
        warnings.extend(self.log.level.warnings());
        warnings.extend(self.mesh_warnings());
        warnings.extend(self.hook_warning());
        let (notice, notice_max) = (self.drain_notice, self.drain_timeout / 2);
        if notice > notice_max && self.origins.contains_key("drain_notice") {
            warnings.push(format!(
                "`drain_notice` is {}, but the node caps it at {}, half of `drain_timeout`: raise that, too",
                format_duration(notice),
                format_duration(notice_max)
            ));
        }
        warnings.extend(self.jwks_warning());
        warnings.extend(self.prefix_warning());
        warnings.extend(self.pusher_warnings());
        let channels = &self.channels;
        warnings.extend(ineffective_permissions("channels", &channels.without_namespace));
        warnings.extend(ineffective_permissions("inbox", &channels.inbox));
        for (name, namespace) in &channels.namespaces {
            warnings.extend(ineffective_permissions(&format!("namespaces.{name}"), namespace));
        }
        let listed = self.client.allowed_origins.iter().filter(|entry| *entry != "*");
        for (entry, reason) in
            listed.filter_map(|entry| Some((entry, OriginPattern::parse(entry).err()?)))
        {
            warnings.push(format!(
                "`client.allowed_origins` has {entry:?}, which can never match: {reason}"
            ));
        }
        warnings
    }

    /// Reports a secret and its file that are set in the same layer; see [`Config::resolve_secret_precedence`].
    fn secret_conflicts(&self, problems: &mut Vec<String>) {
        let (token, api, redis) = (&self.token, &self.api, &self.ports.redis);
        for (key, set, file) in [
            ("secret", self.secret.is_some(), &self.secret_file),
            ("previous_secret", self.previous_secret.is_some(), &self.previous_secret_file),
            ("token.hmac_secret", token.hmac_secret.is_some(), &token.hmac_secret_file),
            ("api.keys", !api.keys.unnamed.is_empty(), &api.keys_file),
            ("redis.password", redis.password.is_some(), &redis.password_file),
            ("outbox.database", self.outbox.database.is_some(), &self.outbox.database_file),
        ] {
            if set && file.is_some() {
                problems.push(format!(
                    "`{key}` and `{key}_file` are mutually exclusive: set only one of them"
                ));
            }
        }
        problems.extend(api.keys.duplicate_error());
    }

    fn mesh_warnings(&self) -> impl Iterator<Item = String> {
        let accepts_derived = self.tls.accept_derived && self.tls.ca.is_some();
        let warning = "`tls.accept_derived` is on, so peers need no certificate from `tls.ca`: remove it once all nodes have one";
        accepts_derived.then(|| warning.to_owned()).into_iter()
    }

    /// Reports contradictions in the settings for links between nodes.
    fn mesh_conflicts(&self, problems: &mut Vec<String>) {
        let mesh_settings = [
            ("join", !self.join.is_empty()),
            ("weight", self.weight == 0),
            ("mesh_listen", self.mesh_listen.is_some()),
            ("mesh_advertise", self.mesh_advertise.is_some()),
            ("tls.ca", self.tls.ca.is_some()),
            ("previous_secret", self.previous_secret.is_some()),
            ("previous_secret_file", self.previous_secret_file.is_some()),
        ];
        for (key, _) in mesh_settings.iter().filter(|(_, set)| *set && !self.has_secret()) {
            problems.push(format!(
                "`{key}` ({}) needs the cluster secret: generate one with `orbweb secret` and set it on every node with `secret_file` (or ORBWEB_SECRET)",
                self.origin(key)
            ));
        }
        if self.secret.is_some() && self.secret == self.previous_secret {
            problems.push("`previous_secret` is the same as `secret`: remove it".to_owned());
        }
        let tls = [&self.tls.ca, &self.tls.cert, &self.tls.key];
        if tls.iter().any(|file| file.is_some()) && tls.iter().any(|file| file.is_none()) {
            problems.push(
                "`tls.ca`, `tls.cert` and `tls.key` require each other: set all or none".to_owned(),
            );
        }
        let unspecified = self.mesh_advertise.as_ref().and_then(|mesh| mesh.literal());
        if unspecified.is_some_and(|address| address.ip().is_unspecified()) {
            problems.push(
                "`mesh_advertise` must be an address that peers can dial, not the unspecified one that `mesh_listen` may have"
                    .to_owned(),
            );
        }
    }

    fn client_conflicts(&self, problems: &mut Vec<String>) {
        let resumes = self.gatewayworker.resume != crate::Resume::Off;
        if (self.has_receipts() || resumes) && !self.channels.inbox.drops_nothing() {
            problems.push("`session.offline_messages` and `gatewayworker.resume` need an inbox that drops nothing: `inbox.recovery`, with the defaults of `inbox.recovery_mode` and `inbox.slow_reader`".to_owned());
        }
        let (client, listen) = (&self.client, self.listen);
        if let Some(admin) = self.admin_listen.filter(|admin| addresses_overlap(*admin, listen)) {
            problems.push(format!(
                "`admin_listen` ({admin}) needs a different port than `listen` ({listen}): omit it to serve everything on one port"
            ));
        }
        if client.tls.cert.is_some() != client.tls.key.is_some() {
            problems.push(
                "`client.tls.cert` and `client.tls.key` require each other: set both or neither"
                    .to_owned(),
            );
        }
        if self.dev && !listen.ip().is_loopback() && !self.dev_anywhere {
            problems.push(format!(
                "`dev` lets anyone act as any user, and `listen` is {listen}, which others can reach: listen on 127.0.0.1, or set `dev_anywhere` (--dev-anywhere)"
            ));
        }
        if self.dev_anywhere && !self.dev {
            problems.push("`dev_anywhere` has no effect without `dev`".to_owned());
        }
        let session = &self.session;
        if session.ttl <= session.offline_after {
            let (ttl, after) = (duration_text(session.ttl), duration_text(session.offline_after));
            problems.push(format!(
                "`session.ttl` ({ttl}) must be longer than `session.offline_after` ({after})"
            ));
        }
        if client.pong_timeout >= client.ping_interval {
            let (pong, ping) =
                (duration_text(client.pong_timeout), duration_text(client.ping_interval));
            problems.push(format!(
                "`client.pong_timeout` ({pong}) must be shorter than `client.ping_interval` ({ping})"
            ));
        }
    }

    fn gatewayworker_conflicts(&self, problems: &mut Vec<String>) {
        let GatewayWorkerConfig { listen, workers_listen, workers_advertise, .. } =
            self.gatewayworker;
        let Some(listen) = listen else {
            if !self.gatewayworker.listeners.0.is_empty() {
                problems.push("`gatewayworker.listeners` are further listeners: move the first one to `gatewayworker.listen`".to_owned());
            }
            return;
        };
        self.listener_conflicts(problems);
        if addresses_overlap(listen, workers_listen) {
            problems.push(format!(
                "`gatewayworker.workers_listen` ({workers_listen}) needs a different port than `gatewayworker.listen` ({listen})"
            ));
        }
        if addresses_overlap(listen, self.listen) {
            problems.push(format!(
                "`gatewayworker.listen` ({listen}) needs a different port than `listen` ({}): GatewayWorker clients use a different protocol",
                self.listen
            ));
        }
        for (key, address, other_key, other) in [
            ("listen", listen, "admin_listen", self.admin_listen),
            ("workers_listen", workers_listen, "admin_listen", self.admin_listen),
            ("workers_listen", workers_listen, "listen", Some(self.listen)),
        ] {
            if let Some(other) = other.filter(|other| addresses_overlap(address, *other)) {
                problems.push(format!(
                    "`gatewayworker.{key}` ({address}) needs a different port than `{other_key}` ({other})"
                ));
            }
        }
        if let Some(name) = &self.gatewayworker.namespace
            && !self.channels.namespaces.contains_key(name)
        {
            problems.push(format!(
                "`gatewayworker.namespace` is {name:?}, but there is no table `[namespaces.{name}]`"
            ));
        }
        problems.extend(self.gatewayworker.unreachable_from_register());
        if workers_listen.is_ipv6() && workers_advertise.is_none() {
            problems.push(format!(
                "`gatewayworker.workers_listen` is {workers_listen}, but client ids can only contain an IPv4 address: set `gatewayworker.workers_advertise`"
            ));
        }
    }

    /// Checks each listener for GatewayWorker clients, and that the further ones have ports of their own.
    fn listener_conflicts(&self, problems: &mut Vec<String>) {
        let mut taken = vec![
            ("listen".to_owned(), self.listen),
            ("gatewayworker.workers_listen".to_owned(), self.gatewayworker.workers_listen),
        ];
        taken.extend(self.admin_listen.map(|address| ("admin_listen".to_owned(), address)));
        for (index, (table, listener)) in self.gatewayworker.all_listeners().into_iter().enumerate()
        {
            let address = listener.listen;
            if listener.tls.cert.is_some() != listener.tls.key.is_some() {
                problems.push(format!(
                    "`{table}.tls.cert` and `{table}.tls.key` require each other: set both or neither for {address}"
                ));
            }
            if listener.binary && listener.protocol != ListenerProtocol::WebSocket {
                problems.push(format!(
                    "`{table}.binary` applies only to the protocol websocket: remove it for {address}"
                ));
            }
            let other =
                taken.iter().find(|(_, other)| index > 0 && addresses_overlap(address, *other));
            if let Some((other_key, other)) = other {
                problems.push(format!(
                    "`{table}.listen` ({address}) needs a different port than `{other_key}` ({other})"
                ));
            }
            taken.push((format!("{table}.listen"), address));
        }
    }
}

impl GatewayWorkerConfig {
    /// Reports that a GatewayWorker Register (its service registry) would advertise a loopback address to workers on
    /// other machines.
    fn unreachable_from_register(&self) -> Option<String> {
        let (key, advertised) = match self.workers_advertise {
            Some(address) => ("workers_advertise", address.into()),
            None => ("workers_listen", self.workers_listen),
        };
        let register = self.registers.iter().find(|register| !register.ip().is_loopback())?;
        advertised.ip().is_loopback().then(|| format!(
            "`gatewayworker.registers` has {register}, whose workers may be on other machines and can't reach this one at {advertised}: set `gatewayworker.{key}` to its private address"
        ))
    }
}

/// Reports contradictory channel options. `table` is the name of their table, such as `namespaces.chat`.
fn channel_conflicts(table: &str, options: &Namespace, problems: &mut Vec<String>) {
    let has_size = options.history_size > 0;
    let has_ttl = options.history_ttl > Duration::ZERO;
    let size_text = format!("`{table}.history_size` ({})", options.history_size);
    let ttl_text = format!("`{table}.history_ttl` ({})", duration_text(options.history_ttl));
    if has_size && !has_ttl {
        problems.push(format!("{size_text} needs `{table}.history_ttl`"));
    }
    if has_ttl && !has_size {
        problems
            .push(format!("{ttl_text} needs `{table}.history_size`; with 0 there is no history"));
    }
    if options.delta && options.slow_reader != SlowConsumerPolicy::Disconnect {
        problems.push(format!(
            "`{table}.delta` needs `{table}.slow_reader = \"disconnect\"`: a client that misses a publication can't apply the next delta"
        ));
    }
    let (history, presence) = (options.rights.history, options.rights.presence);
    for (key, set, required_key, is_satisfied) in [
        ("recovery", options.recovery, "history_size", has_size),
        (
            "recovery_mode",
            options.recovery_mode == RecoveryMode::Cache,
            "recovery",
            options.recovery,
        ),
        ("allow_history", options.allow_history, "history_size", has_size),
        ("allow_history_for_client", history.clients, "history_size", has_size),
        ("allow_history_for_subscriber", history.subscribers, "history_size", has_size),
        ("allow_presence", options.allow_presence, "presence", options.presence),
        ("allow_presence_for_client", presence.clients, "presence", options.presence),
        ("allow_presence_for_subscriber", presence.subscribers, "presence", options.presence),
    ] {
        if set && !is_satisfied {
            problems.push(format!("`{table}.{key}` needs `{table}.{required_key}`"));
        }
    }
}

/// Warnings about permission options without effect, because another option already grants more or is missing.
fn ineffective_permissions(table: &str, options: &Namespace) -> Vec<String> {
    let Permissions { subscribe, publish, presence, history, .. } = options.rights;
    let permissions = [
        ("subscribe", options.allow_subscribe, subscribe, subscribe.clients),
        ("publish", options.allow_publish, publish, publish.subscribers),
        ("presence", options.allow_presence, presence, presence.subscribers),
        ("history", options.allow_history, history, history.subscribers),
    ];
    let mut warnings = Vec::new();
    for (permission, to_all, grantees, overlapping_grant) in permissions {
        let option = format!("{table}.allow_{permission}");
        if grantees.anonymous && !grantees.clients && !grantees.subscribers {
            warnings.push(format!(
                "`{option}_for_anonymous` has no effect on its own: it extends `{option}_for_client` to anonymous clients"
            ));
        }
        if to_all && overlapping_grant {
            let who = if permission == "subscribe" { "client" } else { "subscriber" };
            warnings.push(format!(
                "`{option}_for_{who}` has no effect, because `{option}` grants more: it includes anonymous clients"
            ));
        }
    }
    warnings
}

fn duration_text(duration: Duration) -> String {
    humantime_serde::re::humantime::format_duration(duration).to_string()
}
