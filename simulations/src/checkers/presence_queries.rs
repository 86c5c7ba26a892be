//! I8 for whole nodes: the response to a presence query lists the user of every client in the channel, and no other.
use std::collections::BTreeMap;

use anyhow::ensure;
use orbweb_protocol::channel::Channel;

use crate::harness::history::History;
use crate::harness::setup::Setup;

pub(crate) fn check(history: &History, setup: &Setup) -> anyhow::Result<()> {
    let mut expected: BTreeMap<&Channel, Vec<String>> = BTreeMap::new();
    let subscriptions =
        || history.expected.iter().filter(|(_, channel)| channel.inbox_user().is_none());
    for (client, channel) in subscriptions() {
        expected.entry(channel).or_default().push(setup.user(*client).unwrap_or_default());
    }
    for users in expected.values_mut() {
        users.sort_unstable();
    }
    for subscription in subscriptions() {
        let (client, channel) = subscription;
        let listed = history.presence.get(subscription);
        let expected = expected.get(channel);
        ensure!(
            listed == expected,
            "I8: client {client} got the presence {listed:?} for {channel}, expected {expected:?}"
        );
    }
    Ok(())
}
