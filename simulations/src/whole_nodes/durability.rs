//! I14 for whole nodes: after a power loss of all nodes, the histories have every acknowledged publication. Subscribers
//! can't show that, because a gap excuses what they have missed.
use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use orbweb_protocol::channel::Channel;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Cluster;
use crate::harness::client::replies::Payload;
use crate::harness::http;

const PAGE_LEN: usize = 200;

#[derive(Deserialize)]
struct Reply {
    result: Page,
}

#[derive(Deserialize)]
struct Page {
    #[serde(default)]
    publications: Vec<Stored>,
    epoch: String,
}

#[derive(Deserialize)]
struct Stored {
    offset: u64,
    data: Payload,
}

impl Cluster {
    /// Checks a quiet cluster whose nodes have all lost power earlier.
    pub(crate) async fn check_durability(&self) -> anyhow::Result<()> {
        let mut stored = BTreeSet::new();
        for channel in (0..self.setup.channels).map(|number| self.setup.channel(number)) {
            stored.extend(self.read_history(&channel).await?);
        }

        let history = self.history.borrow();
        let acknowledged = (0..).zip(&history.sent).filter(|(_, sent)| sent.acknowledged);
        let in_rooms = acknowledged.filter(|(_, sent)| sent.channel.inbox_user().is_none());
        let lost: Vec<u64> =
            in_rooms.map(|(number, _)| number).filter(|it| !stored.contains(it)).collect();
        ensure!(lost.is_empty(), "I14: {lost:?} were acknowledged, and are in no history");
        ensure!(!stored.is_empty(), "vacuous run: all histories are empty");

        // By default, a subscriber may have got a publication that was on no disk yet.
        let gaps = history.gaps();
        ensure!(gaps == 0 || self.setup.data_sync.is_none(), "I1: {gaps} gaps were announced");
        Ok(())
    }

    /// The numbers of all publications in a channel's history.
    async fn read_history(&self, channel: &Channel) -> anyhow::Result<Vec<u64>> {
        let node = *self.running().first().context("no node runs")?;
        let mut numbers = Vec::new();
        let mut since = Value::Null;
        loop {
            let params = json!({ "channel": channel.as_str(), "limit": PAGE_LEN, "since": since });
            let body = params.to_string().into_bytes();
            let reply = http::post_bytes(&self.endpoints, node, "/api/history", &body).await?;
            let Reply { result: page } = serde_json::from_slice(&reply)
                .with_context(|| String::from_utf8_lossy(&reply).into_owned())?;

            let Some(last) = page.publications.last() else { return Ok(numbers) };
            since = json!({ "offset": last.offset, "epoch": page.epoch });
            numbers.extend(page.publications.iter().map(|it| it.data.number()));
        }
    }
}
