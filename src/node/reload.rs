//! Reloads the configuration while the node runs, and applies the settings that can change without a restart. The node
//! calls this on SIGHUP. An invalid configuration changes nothing.
use std::collections::BTreeSet;
use std::fmt::{self, Write as _};

use anyhow::ensure;
use serde::{Deserialize, Serialize};

use super::config_changes::changes;
use super::routes::routes;
use super::settings::{reloadable_gateway_config, serving_policy, webhook_recipients};
use super::{Node, certificates};
use orbweb_config::settings::{Setting, find_setting};
use orbweb_config::{Config, SettingOrigin};
use orbweb_gateway::socket::Listener;
use orbweb_hooks::Hooks;
use orbweb_hooks::webhooks::WebhookEndpoint;
use orbweb_membership::SeedSettings;
use orbweb_ports::PortSettings;
use orbweb_runtime::faults::Fault;
use orbweb_runtime::log::SetLevel;

pub(super) mod socket;

/// The changes of a reload, or the reason why the node keeps its configuration.
pub type ReloadResult = Result<ChangedSettings, String>;

/// The callbacks that the CLI provides for a reload.
pub struct ConfigSource {
    /// Loads the configuration, including its secrets, from the same layers as at startup.
    pub load: Box<dyn Fn() -> anyhow::Result<Config> + Send + Sync>,
    /// Applies `log.level`.
    pub set_log_level: SetLevel,
}

/// Reloads the configuration of a node.
#[derive(Debug)]
pub struct Reloader {
    source: ConfigSource,
    /// The configuration at startup. Settings that need a restart still have these values.
    initial: Config,
    /// The configuration that was applied last.
    applied: Config,
}

impl Reloader {
    /// Creates a reloader for a node that was started with this configuration.
    pub fn new(initial: Config, source: ConfigSource) -> Self {
        Self { source, applied: initial.clone(), initial }
    }

    /// Loads and applies the configuration, and logs what has changed and what needs a restart. After an error, the
    /// node keeps its current configuration.
    pub async fn reload<L: Listener>(&mut self, node: &Node<L>) -> ReloadResult {
        let result = self.try_reload(node).await.map_err(|error| format!("{error:#}"));

        let faults = node.context.faults();
        faults.update(Fault::NotReloaded, result.as_ref().err());
        match &result {
            Ok(ChangedSettings { needs_restart, .. }) => {
                faults.update(
                    Fault::NeedsRestart,
                    (!needs_restart.is_empty()).then_some(needs_restart),
                );
                faults.clear_refusals();
            }
            Err(error) => tracing::error!(%error, "config.not_reloaded"),
        }
        result
    }

    async fn try_reload<L: Listener>(&mut self, node: &Node<L>) -> anyhow::Result<ChangedSettings> {
        let next = (self.source.load)()?;
        ensure!(
            next.dev == self.initial.dev,
            "`dev` changes the permissions of all clients and can't be reloaded: restart the node"
        );
        self.check_no_lockout(&next)?;
        // The listener keeps its address until a restart, regardless of the new `redis.listen`.
        if let Some(problem) =
            next.ports.redis.exposure_error(self.initial.ports.redis.listen.as_ref())
        {
            anyhow::bail!(problem);
        }
        for warning in next.warnings() {
            tracing::warn!(%warning, "config.questionable");
        }
        let changed_settings = ChangedSettings::new(&self.initial, &self.applied, &next);
        self.apply(&next, node).await?;
        self.applied = next;

        // Either the old or the new log level may suppress this event, so it is logged under the one that shows it.
        let is_enabled = tracing::enabled!(tracing::Level::INFO);
        if is_enabled {
            changed_settings.log();
        }
        (self.source.set_log_level)(self.applied.log.level.as_ref())?;
        if !is_enabled {
            changed_settings.log();
        }
        Ok(changed_settings)
    }

    /// Refuses a configuration that locks all clients out. An editor may have just truncated the file in order to
    /// rewrite it.
    fn check_no_lockout(&self, next: &Config) -> anyhow::Result<()> {
        let has_file = |config: &Config| {
            config.origins.values().any(|origin| matches!(origin, SettingOrigin::File(_)))
        };
        ensure!(
            has_file(next) || !has_file(&self.applied),
            "the configuration file has no settings any more: restart the node if that is intended"
        );
        ensure!(
            admits_clients(next) || !admits_clients(&self.applied),
            "no client could connect any more, because no token key, no `client.connect_hook` and no `client.allow_anonymous` is left: restart the node if that is intended"
        );
        Ok(())
    }

    /// Applies the new settings to each component. Fallible steps come first.
    async fn apply<L: Listener>(&self, next: &Config, node: &Node<L>) -> anyhow::Result<()> {
        if let Some(certificate) = &node.certificate {
            certificates::clients::reload(&self.initial.client.tls, certificate).await?;
        }
        if let Some(peers) = &node.peers {
            // Uses the paths from startup, because new paths need a restart.
            certificates::reload(&self.initial.tls, peers).await?;
        }
        let jwks = node.jwks.prepare(next);
        let keys = jwks.as_ref().map(|fetcher| fetcher.keys.clone());
        let name = self.initial.name.clone();
        let backend_handles = node.backends.handles();
        let gateway_config = reloadable_gateway_config(next, name, keys, backend_handles)?;
        let hooks = gateway_config.hooks.clone();
        let webhooks = self.changed_webhooks(next, node)?;
        let seeds = self.changed_seeds(next, node)?;
        node.gateway.reload(gateway_config).await?;

        if let Some((membership, seeds)) = node.membership.as_ref().zip(seeds) {
            membership.reload(seeds).await;
        }
        if let Some(endpoints) = webhooks {
            node.backends.webhook_endpoints.send_replace(endpoints);
        }
        node.jwks.set(jwks);
        if let Some((gatewayworker, bridge_settings)) =
            node.gatewayworker.as_ref().zip(super::gatewayworker::bridge_config(next))
        {
            gatewayworker.reconfigure(bridge_settings).await;
        }
        node.ports.apply_settings(PortSettings::from_config(next));
        node.self_check.update_config(next);
        let api = node.backends.api.load().reconfigured(next, hooks);
        node.gateway.set_routes(routes(next, &self.initial, &api));
        node.backends.api.store(api);
        Ok(())
    }

    /// The new `join` and `bootstrap_expect`; `None` if they are unchanged, or if the node has no port for peers.
    fn changed_seeds<L: Listener>(
        &self,
        next: &Config,
        node: &Node<L>,
    ) -> anyhow::Result<Option<SeedSettings>> {
        let Some(membership) = &node.membership else { return Ok(None) };
        if next.join == self.applied.join && next.bootstrap_expect == self.applied.bootstrap_expect
        {
            return Ok(None);
        }

        let join = next.join.iter().map(ToString::to_string).collect();
        Ok(Some(membership.prepare_reload(join, serving_policy(next).bootstrap_expect)?))
    }

    /// The new receivers of webhooks; `None` if they are unchanged, because replacing them repeats requests in flight.
    fn changed_webhooks<L: Listener>(
        &self,
        next: &Config,
        node: &Node<L>,
    ) -> anyhow::Result<Option<Vec<WebhookEndpoint>>> {
        if (&next.hooks, &next.pusher.apps) == (&self.applied.hooks, &self.applied.pusher.apps) {
            return Ok(None);
        }
        // `[events]` needs a restart. Until then its hook gets the events, even if it was removed.
        let mut config = next.clone();
        config.events = self.initial.events.clone();
        if config.hook(&config.events.hook).is_none() {
            config.hooks.0.extend(self.initial.hook(&config.events.hook).cloned());
        }
        Ok(Some(webhook_recipients(&config, &Hooks::new(&config, &node.backends.hook_stats)?)))
    }
}

/// Whether clients can connect at all.
fn admits_clients(config: &Config) -> bool {
    let token = &config.token;
    let has_key = token.hmac_secret.is_some() || !token.keys.is_empty() || token.jwks_url.is_some();
    let has_connect_hook = config.client.connect_hook.get().is_some();
    let has_apps = !config.pusher.apps.0.is_empty();
    has_key || has_connect_hook || has_apps || config.client.allow_anonymous || config.dev
}

impl fmt::Debug for ConfigSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Source")
    }
}

/// The changed settings with their new values, formatted for the log. Secrets are masked.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedSettings {
    /// Those that apply now.
    pub changed: String,
    /// Those that differ from the start, and can't be reloaded.
    pub needs_restart: String,
}

impl ChangedSettings {
    fn log(&self) {
        let Self { changed, needs_restart } = self;
        tracing::info!(%changed, "config.reloaded");
        if !needs_restart.is_empty() {
            tracing::warn!(%needs_restart, "config.needs_restart");
        }
    }

    fn new(initial: &Config, applied: &Config, next: &Config) -> Self {
        let mut changed_settings = Self::default();
        for (key, value) in changes(applied, next).into_iter().filter(|(key, _)| is_reloadable(key))
        {
            append_setting(&mut changed_settings.changed, &key, &value);
        }
        for (key, value) in
            changes(initial, next).into_iter().filter(|(key, _)| !is_reloadable(key))
        {
            append_setting(&mut changed_settings.needs_restart, &key, &value);
        }
        if initial.mesh_address().is_none() && !next.join.is_empty() {
            append_setting(&mut changed_settings.needs_restart, "join", "first seeds");
        }
        if !webhook_namespaces(next).is_subset(&webhook_namespaces(initial)) {
            append_setting(&mut changed_settings.needs_restart, "pusher.apps", "new webhooks");
        }
        changed_settings
    }
}

/// The namespaces of the apps with webhooks. The state machines record their events only from startup.
fn webhook_namespaces(config: &Config) -> BTreeSet<&str> {
    config
        .pusher
        .apps
        .0
        .iter()
        .filter(|app| app.has_webhooks())
        .map(|app| &*app.namespace)
        .collect()
}

/// Whether a changed key applies without a restart. A key that isn't a setting belongs to the channel options.
fn is_reloadable(key: &str) -> bool {
    find_setting(key).is_none_or(Setting::is_reloadable)
}

fn append_setting(list: &mut String, key: &str, value: &str) {
    let comma = if list.is_empty() { "" } else { ", " };
    write!(list, "{comma}{key} = {value}").expect("writing to a string never fails");
}

#[cfg(test)]
mod tests;
