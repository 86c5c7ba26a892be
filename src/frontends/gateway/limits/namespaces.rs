//! Rate limits for the commands and publications that clients send to each namespace.
use std::collections::HashMap;

use super::TrafficLimiters;
use super::exceeded::LimitKind;
use orbweb_config::channels::{Channels, Namespace, Table};
use orbweb_protocol::channel::Channel;
use orbweb_runtime::rate_limit::Rate;

/// The namespaces that have limits.
#[derive(Debug)]
pub(super) struct NamespaceLimits {
    without_namespace: Option<NamespaceLimit>,
    inbox: Option<NamespaceLimit>,
    named: HashMap<String, NamespaceLimit>,
    private_prefix: String,
}

#[derive(Debug)]
struct NamespaceLimit {
    commands_per_second: u32,
    publications_per_second: u32,
    rates: TrafficLimiters,
}

impl NamespaceLimits {
    pub(super) fn new(channels: &Channels) -> Self {
        let named = channels.namespaces.iter();
        Self {
            without_namespace: NamespaceLimit::new(&channels.without_namespace),
            inbox: NamespaceLimit::new(&channels.inbox),
            named: named
                .filter_map(|(name, namespace)| {
                    Some((name.clone(), NamespaceLimit::new(namespace)?))
                })
                .collect(),
            private_prefix: channels.private_prefix.clone(),
        }
    }

    /// Whether any namespace has limits.
    pub(super) fn has_limits(&self) -> bool {
        self.without_namespace.is_some() || self.inbox.is_some() || !self.named.is_empty()
    }

    /// Counts a command, and also a publication if it is one. The error has the configuration table, the kind of limit
    /// that is exceeded, and its value.
    pub(super) fn count<'a>(
        &self,
        channel: &'a Channel,
        is_publication: bool,
        now: u64,
    ) -> Result<(), (Table<'a>, LimitKind, u32)> {
        let table = Table::of(channel, &self.private_prefix);
        let Some(limit) = self.get(table) else { return Ok(()) };
        if !limit.rates.commands.try_take(now, Rate::per_second(limit.commands_per_second)) {
            return Err((table, LimitKind::Commands, limit.commands_per_second));
        }
        if is_publication
            && !limit
                .rates
                .publications
                .try_take(now, Rate::per_second(limit.publications_per_second))
        {
            return Err((table, LimitKind::Publications, limit.publications_per_second));
        }
        Ok(())
    }

    fn get(&self, table: Table<'_>) -> Option<&NamespaceLimit> {
        match table {
            Table::WithoutNamespace => self.without_namespace.as_ref(),
            Table::Named(name) => self.named.get(name),
            Table::Inbox => self.inbox.as_ref(),
            Table::Status => None,
        }
    }
}

impl NamespaceLimit {
    fn new(namespace: &Namespace) -> Option<Self> {
        let &Namespace { commands_per_second, publications_per_second, .. } = namespace;
        let has_limits = commands_per_second > 0 || publications_per_second > 0;
        has_limits.then(|| Self {
            commands_per_second,
            publications_per_second,
            rates: TrafficLimiters::default(),
        })
    }
}
