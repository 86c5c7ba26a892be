//! Derives each component's configuration from the node's configuration.
use std::sync::Arc;
use std::time::Duration;

use super::clock::Clocks;
use super::open_files::warn_if_too_low;
use crate::node::maintenance::token_keys::verifier;
use orbweb_config::AttributeKeys;
use orbweb_config::web_origin::OriginPattern;
use orbweb_config::{self as config, Config};
use orbweb_delivery::state_machine::Settings;
use orbweb_gateway::token::KeySet;
use orbweb_gateway::{AllowedHosts, ConnectionLimits, GatewayConfig, Origins, Quotas, Timeouts};
use orbweb_hooks::webhooks::{LocalEvents, NativeFormat, WebhookEndpoint};
use orbweb_hooks::{HookStats, Hooks};
use orbweb_members::serving::{DegradedPolicy, Policy};
use orbweb_protocol::ids::{NodeId, NodeName};
use orbweb_pusher::{App, Apps, PusherFormat};
use orbweb_slots::sessions::SessionSettings;

pub(super) fn state_machine_settings(config: &Config) -> Settings {
    let sessions = SessionSettings {
        offline_after_ms: millis(config.session.offline_after),
        ttl_ms: millis(config.session.ttl),
        pushes_attributes: config.session.push_attributes,
    };
    Settings { slots: config.slots, copies: config.copies, sessions }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the gateway's configuration at startup. `client_files_max` is the number of files available to clients.
/// `keys` are the keys from `token.jwks_url`.
pub(super) fn gateway_config(
    config: &Config,
    id: &NodeId,
    clocks: Clocks,
    client_files_max: usize,
    keys: Option<KeySet>,
    backend_handles: BackendHandles<'_>,
) -> anyhow::Result<GatewayConfig> {
    let mut gateway = reloadable_gateway_config(config, id.name.clone(), keys, backend_handles)?;
    gateway.limits =
        ConnectionLimits::for_file_limit(client_files_max, config.client.connections_max as usize);
    warn_if_too_low(&gateway.limits, config.client.connections_max);
    gateway.timeouts = Timeouts {
        ping_interval: config.client.ping_interval,
        pong_timeout: config.client.pong_timeout,
        connect_timeout: config.client.auth_timeout,
        expiry_grace: config.client.expired_close_delay,
        subscription_expiry_grace: config.client.expired_sub_close_delay,
        keep_alive: config.keep_alive,
    };
    gateway.wall_clock = clocks.wall;
    gateway.threading.linger = config.linger;
    Ok(gateway)
}

/// Returns the part of the gateway's configuration that can change at runtime. `super::reload` lists its keys.
pub(super) fn reloadable_gateway_config(
    config: &Config,
    node: NodeName,
    keys: Option<KeySet>,
    BackendHandles { hooks, local_events }: BackendHandles<'_>,
) -> anyhow::Result<GatewayConfig> {
    let mut gateway = GatewayConfig::new(node, config.channels.clone());
    let secret = config.token.hmac_secret.as_ref();
    gateway.token_secret = secret.map(|secret| secret.expose().as_bytes().to_vec());
    gateway.tokens = verifier(config, keys)?;
    gateway.permissions.anonymous = config.client.allow_anonymous;
    gateway.permissions.sessions = config.client.allow_sessions;
    gateway.readable_attributes = AttributeKeys::new(&config.client.readable_attributes);
    gateway.writable_attributes = AttributeKeys::new(&config.client.writable_attributes);
    gateway.offline_messages = config.has_receipts();
    gateway.origins = origins(&config.client.allowed_origins);
    gateway.dialect_acceptor =
        Apps::new(pusher_apps(config, local_events), &config.pusher.path_prefix)
            .map(|apps| apps as _);
    gateway.hosts = match (config.dev, config.dev_anywhere) {
        (false, _) => AllowedHosts::Any,
        (true, false) => AllowedHosts::Loopback,
        (true, true) => AllowedHosts::Private,
    };
    gateway.proxies.clone_from(&config.client.trusted_proxies);
    gateway.compression_threshold =
        config.client.compression.then_some(config.client.compression_min);
    gateway.quotas = Quotas {
        user: config.per_user,
        address: config.per_address,
        connects_per_second: config.client.connects_per_second,
    };
    gateway.client_limits = config.client_limits;
    gateway.rebalance = config.client.even_out;
    gateway.rebalance_all = config.client.even_out_all;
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

/// The handles through which the gateway reaches backends. They survive a reload.
#[derive(Clone, Copy)]
pub(super) struct BackendHandles<'a> {
    /// Counts the hook calls.
    pub(super) hooks: &'a HookStats,
    /// Receives the webhook events that originate on this node.
    pub(super) local_events: &'a LocalEvents,
}

/// Returns the apps whose clients and backends use the Pusher protocol.
pub(super) fn pusher_apps(
    config: &Config,
    local_events: &LocalEvents,
) -> impl Iterator<Item = App> {
    config.pusher.apps.0.iter().map(|app| {
        let own = app.origins();
        let allowed = [&own, &config.client.allowed_origins];
        let allowed = allowed.into_iter().find(|allowed| !allowed.is_empty());
        // These channels are protected by signatures, not by browser cookies.
        let origins = allowed.map_or(Origins::Any, |allowed| origins(allowed));
        App::new(app, &config.channels, origins).with_local_events(local_events)
    })
}

/// Returns the backends that receive webhook events, each with its payload format.
pub(super) fn webhook_recipients(config: &Config, hooks: &Hooks) -> Vec<WebhookEndpoint> {
    let native = NativeFormat(config.events.wanted(&config.channels.private_prefix));
    let native = hooks.get(&config.events.hook).map(|backend| WebhookEndpoint {
        backend: backend.clone(),
        format: Arc::new(native),
        local_queue: None,
    });
    let no_events = LocalEvents::default();
    let webhooks =
        pusher_apps(config, &no_events).flat_map(PusherFormat::all_of).filter_map(|format| {
            let (backend, local_queue) =
                (hooks.get(format.hook())?.clone(), Some(format.local_queue()));
            Some(WebhookEndpoint { backend, format: Arc::new(format), local_queue })
        });
    native.into_iter().chain(webhooks).collect()
}

pub(super) fn serving_policy(config: &Config) -> Policy {
    // A node without seeds may be the only one. `config new` of release 0.7 wrote `bootstrap_expect` for such a node, too.
    let needs_majority = config.partition == config::Partition::Majority;
    let may_wait = needs_majority || !config.join.is_empty();
    Policy {
        needs_majority,
        degraded: degraded_policy(config),
        bootstrap_expect: config.bootstrap_expect.filter(|_| may_wait).map(usize::from),
    }
}

fn degraded_policy(config: &Config) -> DegradedPolicy {
    match config.degraded {
        config::DegradedMode::Half => DegradedPolicy::Half,
        config::DegradedMode::Refuse => DegradedPolicy::Refuse,
        config::DegradedMode::Accept => DegradedPolicy::Accept,
    }
}
