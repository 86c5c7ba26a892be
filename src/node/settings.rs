//! Turns the node's configuration into that of each part.
use std::sync::Arc;
use std::time::Duration;

use super::clock::Clocks;
use super::open_files::tell_if_few;
use crate::config::web_origin::OriginPattern;
use crate::config::{self, Config};
use crate::delivery::core::Settings;
use crate::gateway::token::KeySet;
use crate::gateway::{GatewayConfig, Hosts, Limits, Origins, Quotas, Times};
use crate::hooks::news::{NewsForm, PlainForm, Recipient, Reports};
use crate::hooks::{HookStats, Hooks};
use crate::ownership::attendance::Sessions;
use crate::ownership::serving::Degraded;
use crate::protocol::ids::{NodeId, NodeName};
use crate::pusher::{App, Apps, WebhookKinds, Webhooks};
use crate::upkeep::token_keys::verifier;

pub(super) fn settings(config: &Config) -> Settings {
    let sessions = Sessions {
        offline_after_ms: millis(config.session.offline_after),
        ttl_ms: millis(config.session.ttl),
    };
    Settings { slots: config.slots, copies: config.copies, sessions }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The gateway's configuration at the start. `files`: how many files clients may have open. `keys`: those of
/// `token.jwks_url`.
pub(super) fn gateway_config(
    config: &Config,
    id: &NodeId,
    clocks: Clocks,
    files: usize,
    keys: Option<KeySet>,
    telling: BackendContacts<'_>,
) -> anyhow::Result<GatewayConfig> {
    let mut gateway = gateway_rules(config, id.name.clone(), keys, telling)?;
    gateway.limits = Limits::within(files, config.client.connections_max as usize);
    tell_if_few(&gateway.limits, config.client.connections_max);
    gateway.times = Times {
        ping_interval: config.client.ping_interval,
        pong_timeout: config.client.pong_timeout,
        connect_timeout: config.client.auth_timeout,
        expired: config.client.expired_close_delay,
        expired_subscription: config.client.expired_sub_close_delay,
        keep_alive: config.keep_alive,
    };
    gateway.wall = clocks.wall;
    gateway.threading.linger = config.linger;
    Ok(gateway)
}

/// The part of the gateway's configuration that may change while the node runs. `super::reload` lists its
/// keys.
pub(super) fn gateway_rules(
    config: &Config,
    node: NodeName,
    keys: Option<KeySet>,
    BackendContacts { hooks, reports }: BackendContacts<'_>,
) -> anyhow::Result<GatewayConfig> {
    let mut gateway = GatewayConfig::new(node, config.channels.clone());
    let secret = config.token.hmac_secret.as_ref();
    gateway.token_secret = secret.map(|secret| secret.expose().as_bytes().to_vec());
    gateway.tokens = verifier(config, keys)?;
    gateway.allowed.anonymous = config.client.allow_anonymous;
    gateway.allowed.sessions = config.client.allow_sessions;
    gateway.origins = origins(&config.client.allowed_origins);
    gateway.reception = Apps::new(pusher_apps(config, reports)).map(|apps| apps as _);
    gateway.hosts = match (config.dev, config.dev_anywhere) {
        (false, _) => Hosts::Any,
        (true, false) => Hosts::Loopback,
        (true, true) => Hosts::Private,
    };
    gateway.proxies.clone_from(&config.client.trusted_proxies);
    gateway.packs_from = config.client.compression.then_some(config.client.compression_min);
    gateway.quotas = Quotas {
        user: config.per_user,
        address: config.per_address,
        connects_per_second: config.client.connects_per_second,
    };
    gateway.bounds = config.bounds;
    gateway.even_out = config.client.even_out;
    gateway.hooks = Hooks::new(config, hooks)?;
    Ok(gateway)
}

fn origins(allowed: &[String]) -> Origins {
    match allowed {
        [] => Origins::SameHost,
        all if all.iter().any(|origin| origin == "*") => Origins::Any,
        // Origins that can never match were logged when the configuration was loaded.
        listed => {
            let patterns = listed.iter().filter_map(|entry| OriginPattern::parse(entry).ok());
            Origins::Listed(patterns.collect())
        }
    }
}

/// The parts of a node by which the gateway reaches backends. They stay when the configuration changes.
#[derive(Clone, Copy)]
pub(super) struct BackendContacts<'a> {
    /// Counts what hooks are asked.
    pub(super) hooks: &'a HookStats,
    /// Takes what only this node knows.
    pub(super) reports: &'a Reports,
}

/// The apps whose clients and services speak Pusher.
pub(super) fn pusher_apps(config: &Config, reports: &Reports) -> impl Iterator<Item = App> {
    config.pusher.apps.0.iter().map(|app| {
        let allowed = [&app.allowed_origins, &config.client.allowed_origins];
        let allowed = allowed.into_iter().find(|allowed| !allowed.is_empty());
        // Signatures protect these channels, and not the browser's cookies.
        let origins = allowed.map_or(Origins::Any, |allowed| origins(allowed));
        let made = App::new(app, &config.channels, origins);
        if app.webhooks.get().is_some() { made.reporting(reports) } else { made }
    })
}

/// The backends that are told what happens, and the form of what each is told.
pub(super) fn recipients(config: &Config, hooks: &Hooks) -> Vec<Recipient> {
    let plain = PlainForm(config.events.wanted(&config.channels.private_prefix));
    let form: Arc<dyn NewsForm> = Arc::new(plain);
    let general = (&config.events.hook, form, None);
    let none = Reports::default();
    let apps = config.pusher.apps.0.iter().zip(pusher_apps(config, &none));
    let webhooks = apps.flat_map(|(app, made)| {
        let made = Arc::new(made);
        let form = |kinds| Arc::new(Webhooks::new(made.clone(), kinds, app.webman_names)) as _;
        let id = Some(Arc::from(&*app.id));
        let apart = app.user_webhooks.get().is_some();
        let kinds = if apart { WebhookKinds::Channels } else { WebhookKinds::All };
        let users = (&app.user_webhooks, form(WebhookKinds::Users), None);
        [(&app.webhooks, form(kinds), id), users]
    });
    let all = [general].into_iter().chain(webhooks);
    let told = all.filter_map(|(hook, form, reports)| {
        Some(Recipient { backend: hooks.of(hook)?.clone(), form, reports })
    });
    told.collect()
}

pub(super) fn degraded(config: &Config) -> Degraded {
    match config.degraded {
        config::DegradedMode::Half => Degraded::Half,
        config::DegradedMode::Refuse => Degraded::Refuse,
        config::DegradedMode::Accept => Degraded::Accept,
    }
}
