//! Presence on whole nodes. I8: the response to a presence query lists the user of every client in the channel, and no
//! other. I22: so does the list that a page keeps by join and leave events.
use std::collections::BTreeMap;

use anyhow::ensure;
use orbweb_protocol::channel::Channel;

use crate::harness::history::{ClientId, History};
use crate::harness::setup::Setup;

pub(crate) fn check(history: &History, setup: &Setup) -> anyhow::Result<()> {
    for (subscription @ (client, channel), expected) in expected_users(history, setup) {
        let listed = history.presence.get(subscription);
        ensure!(
            listed == Some(&expected),
            "I8: client {client} got the presence {listed:?} for {channel}, expected {expected:?}"
        );
    }
    Ok(())
}

pub(crate) fn check_member_lists(history: &History, setup: &Setup) -> anyhow::Result<()> {
    for (subscription @ (client, channel), expected) in expected_users(history, setup) {
        let mut listed: Vec<_> =
            history.member_lists.get(subscription).into_iter().flat_map(BTreeMap::values).collect();
        listed.sort_unstable();
        ensure!(
            listed.iter().copied().eq(&expected),
            "I22: client {client} has the member list {listed:?} in {channel}, expected {expected:?}"
        );
    }
    Ok(())
}

/// Each subscription to a channel with presence, with the user of each client in that channel, sorted.
fn expected_users<'a>(
    history: &'a History,
    setup: &Setup,
) -> impl Iterator<Item = (&'a (ClientId, Channel), Vec<String>)> {
    let mut users: BTreeMap<&Channel, Vec<String>> = BTreeMap::new();
    let subscriptions =
        history.expected.iter().filter(|(_, channel)| channel.inbox_user().is_none());
    for (client, channel) in subscriptions.clone() {
        users.entry(channel).or_default().push(setup.user(*client).unwrap_or_default());
    }
    for users in users.values_mut() {
        users.sort_unstable();
    }
    subscriptions.map(move |subscription| (subscription, users[&subscription.1].clone()))
}
