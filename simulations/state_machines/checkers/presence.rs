//! I8 at the end of a run: presence lists every subscriber and nobody else.
use std::collections::BTreeSet;

use anyhow::ensure;
use orbweb_protocol::ids::ClientId;

use crate::channel_clients::ChannelClients;

pub(crate) fn check(clients: &ChannelClients) -> anyhow::Result<()> {
    for (channel, listed) in &clients.presence {
        let subscribed =
            clients.subscribers.iter().filter(|(_, s)| s.subscribed && s.channel == *channel);
        let subscribed: BTreeSet<ClientId> = subscribed.map(|(client, _)| *client).collect();
        let stale: Vec<&ClientId> = listed.difference(&subscribed).collect();
        let missing: Vec<&ClientId> = subscribed.difference(listed).collect();
        ensure!(
            stale.is_empty() && missing.is_empty(),
            "I8: the presence of {channel} has the stale entries {stale:?} and is missing {missing:?}"
        );
    }
    Ok(())
}
