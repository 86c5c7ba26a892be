//! Restores the publications of channels. The command numbers them from 1. A stream whose own publications have expired
//! continues at a higher offset, its *base*. A value records that, so that each request and each attempt uses the same.
use bytes::Bytes;
use futures_util::stream::{StreamExt as _, TryStreamExt as _, iter};
use xxhash_rust::xxh3::xxh3_128;

use super::{OPERATIONS_AT_ONCE, PROGRESS_TTL};
use crate::Api;
use crate::error::ApiError;
use crate::owners::unexpected_reply;
use orbweb_client::store::StoreError;
use orbweb_protocol::backup::Entry;
use orbweb_protocol::backup::api::Write;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::message::HistoryQuery;
use orbweb_protocol::peer::{Query, Response};
use orbweb_protocol::value::{KeySpace, ValueEdit, ValueKey, ValueStep};

/// The publications of one channel in a request.
struct History {
    channel: Channel,
    options: ChannelOptions,
    writes: Vec<Write>,
    /// Whether the next request may have more of them.
    may_continue: bool,
}

impl Api {
    /// Counts the publications that weren't skipped.
    pub(super) async fn add_publications(
        &self,
        backup: u128,
        writes: Vec<Write>,
    ) -> Result<usize, ApiError> {
        let total = writes.len();
        let started = iter(by_channel(writes)).map(|history| self.start_history(backup, history));
        let left: Vec<Vec<Write>> = started.buffered(OPERATIONS_AT_ONCE).try_collect().await?;
        let left: Vec<Write> = left.into_iter().flatten().collect();
        Ok(total - left.len() + self.add_entries(backup, left).await?)
    }

    /// Adds the first publication of a new stream. Returns the other ones, with their offsets in the cluster.
    async fn start_history(
        &self,
        backup: u128,
        History { channel, options, mut writes, may_continue }: History,
    ) -> Result<Vec<Write>, ApiError> {
        let (store, key) = (&self.values.0, base_key(backup, &channel)?);
        if writes[0].number == 1 {
            if self.add_entry(backup, writes[0].clone()).await? {
                if may_continue {
                    // An earlier restore of this backup may have left a base.
                    store.run_step(ValueStep::new(key, ValueEdit::Delete)).await?;
                }
                return Ok(writes.split_off(1));
            }
            if let Some(base @ 1..) = self.offset_if_empty(channel, options).await? {
                let edit = ValueEdit::Set(Bytes::from(base.to_le_bytes().to_vec()), PROGRESS_TTL);
                store.run_step(ValueStep::new(key.clone(), edit)).await?;
            }
        }
        let stored = store.read(key).await?.value;
        let base = stored.and_then(|it| it.bytes.first_chunk().copied().map(u64::from_le_bytes));
        for write in &mut writes {
            write.number = write.number.saturating_add(base.unwrap_or(0));
        }
        Ok(writes)
    }

    /// The last offset of a stream, unless it has publications.
    async fn offset_if_empty(
        &self,
        channel: Channel,
        options: ChannelOptions,
    ) -> Result<Option<u64>, ApiError> {
        let newest = HistoryQuery { limit: 1, since: None, reverse: true, bytes: 0 };
        match &*self.owners.read(channel, options, Query::History(newest)).await? {
            Response::History { publications, position } => {
                Ok(publications.is_empty().then_some(position.offset))
            }
            response => Err(unexpected_reply(response)),
        }
    }
}

fn by_channel(writes: Vec<Write>) -> Vec<History> {
    let mut histories = Vec::<History>::new();
    for write in writes {
        let Entry::Publication { channel, history_size, history_ttl_ms, .. } = &write.entry else {
            continue;
        };
        match histories.last_mut() {
            Some(last) if last.channel == *channel => last.writes.push(write),
            _ => histories.push(History {
                channel: channel.clone(),
                options: ChannelOptions {
                    history_size: *history_size,
                    history_ttl_ms: *history_ttl_ms,
                    ..ChannelOptions::default()
                },
                writes: vec![write],
                may_continue: false,
            }),
        }
    }
    if let Some(last) = histories.last_mut() {
        last.may_continue = true;
    }
    histories
}

fn base_key(backup: u128, channel: &Channel) -> Result<ValueKey, StoreError> {
    let hash = xxh3_128(&[&backup.to_le_bytes(), channel.as_str().as_bytes()].concat());
    Ok(ValueKey::new(KeySpace::UPLOADS, &hash.to_le_bytes())?)
}
