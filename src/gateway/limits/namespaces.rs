//! Counts what clients send to each namespace, and compares it with the namespace's limits.
use std::collections::HashMap;

use super::over::What;
use super::rate::Rates;
use crate::config::channels::{Channels, Namespace, Table};
use crate::protocol::channel::Channel;

/// The namespaces that have limits.
#[derive(Debug)]
pub(super) struct Namespaces {
    plain: Option<Limited>,
    inbox: Option<Limited>,
    named: HashMap<String, Limited>,
    private_prefix: String,
}

#[derive(Debug)]
struct Limited {
    commands_per_second: u32,
    publications_per_second: u32,
    flow: Rates,
}

impl Namespaces {
    pub(super) fn new(channels: &Channels) -> Self {
        let named = channels.namespaces.iter();
        Self {
            plain: Limited::new(&channels.plain),
            inbox: Limited::new(&channels.inbox),
            named: named
                .filter_map(|(name, namespace)| Some((name.clone(), Limited::new(namespace)?)))
                .collect(),
            private_prefix: channels.private_prefix.clone(),
        }
    }

    /// Whether any namespace has limits.
    pub(super) fn limit(&self) -> bool {
        self.plain.is_some() || self.inbox.is_some() || !self.named.is_empty()
    }

    /// Counts a command, and a publication if it is one. The error names the table with the limit, the number
    /// that is too large, and its limit.
    pub(super) fn take<'a>(
        &self,
        channel: &'a Channel,
        publishes: bool,
        now: u64,
    ) -> Result<(), (Table<'a>, What, u32)> {
        let table = Table::of(channel, &self.private_prefix);
        let Some(limited) = self.of(table) else { return Ok(()) };
        if !limited.flow.commands.take(now, limited.commands_per_second) {
            return Err((table, What::Commands, limited.commands_per_second));
        }
        if publishes && !limited.flow.publications.take(now, limited.publications_per_second) {
            return Err((table, What::Publications, limited.publications_per_second));
        }
        Ok(())
    }

    fn of(&self, table: Table<'_>) -> Option<&Limited> {
        match table {
            Table::Plain => self.plain.as_ref(),
            Table::Named(name) => self.named.get(name),
            Table::Inbox => self.inbox.as_ref(),
            Table::Status => None,
        }
    }
}

impl Limited {
    fn new(namespace: &Namespace) -> Option<Self> {
        let &Namespace { commands_per_second, publications_per_second, .. } = namespace;
        let limits = commands_per_second > 0 || publications_per_second > 0;
        limits.then(|| Self {
            commands_per_second,
            publications_per_second,
            flow: Rates::default(),
        })
    }
}
