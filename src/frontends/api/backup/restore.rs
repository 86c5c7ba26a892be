//! Turns the entries of a backup into operations. The owners log and replicate them like the writes of clients.
mod history;
mod members;

use bytes::Bytes;
use futures_util::stream::{StreamExt as _, TryStreamExt as _, iter};

use crate::Api;
use crate::error::ApiError;
use members::CollectionPart;
use orbweb_delivery::event::RequestKind;
use orbweb_protocol::backup::api::{RestoreRequest, RestoreResponse, WRITES_MAX, Write};
use orbweb_protocol::backup::{Content, Entry, Restore};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{Epoch, Incarnation};
use orbweb_protocol::peer::OperationBody;
use orbweb_protocol::user::{Stamp, UserChange};
use orbweb_protocol::value::{Condition, Ttl, ValueEdit, ValueKey, ValueStep};

/// How many operations are pending at once. They are sent in order, so a stream keeps its order.
const OPERATIONS_AT_ONCE: usize = 256;
/// The TTL of the values that record how far a list or a history is restored. An interrupted restore must be
/// continued within this time.
const PROGRESS_TTL: Ttl = Ttl::Ms(7 * 24 * 3_600_000);

impl Api {
    pub(super) async fn restore(
        &self,
        RestoreRequest { backup, writes }: RestoreRequest,
    ) -> Result<RestoreResponse, ApiError> {
        if writes.len() > WRITES_MAX {
            return Err(ApiError::LimitExceeded(format!("more than {WRITES_MAX} entries")));
        }
        let checked = writes.iter().try_for_each(|write| write.entry.check());
        checked.map_err(|error| ApiError::BadRequest(error.to_string()))?;
        let total = writes.len();
        let (publications, writes): (Vec<_>, Vec<_>) =
            writes.into_iter().partition(|it| matches!(it.entry, Entry::Publication { .. }));
        let (list_parts, writes): (Vec<_>, Vec<_>) = writes
            .into_iter()
            .partition(|it| matches!(it.entry, Entry::Value { .. }) && it.number > 0);
        let mut added = self.add_entries(backup, writes).await?;
        added += self.add_publications(backup, publications).await?;
        for write in list_parts {
            added += usize::from(self.add_entry(backup, write).await?);
        }
        Ok(RestoreResponse { skipped: (total - added) as u64 })
    }

    /// Adds entries concurrently, and counts those that weren't skipped.
    async fn add_entries(&self, backup: u128, writes: Vec<Write>) -> Result<usize, ApiError> {
        let results = iter(writes).map(|write| self.add_entry(backup, write));
        let added: Vec<bool> = results.buffered(OPERATIONS_AT_ONCE).try_collect().await?;
        Ok(added.into_iter().filter(|is_added| *is_added).count())
    }

    /// Returns false if the cluster has data in the entry's place.
    async fn add_entry(&self, backup: u128, write: Write) -> Result<bool, ApiError> {
        let entry = write.entry.clone();
        self.try_add_entry(backup, write).await.map_err(|error| match error {
            ApiError::LimitExceeded(limit) => {
                ApiError::LimitExceeded(format!("{}: {limit}", entry.name()))
            }
            error => error,
        })
    }

    async fn try_add_entry(&self, backup: u128, write: Write) -> Result<bool, ApiError> {
        let Write { entry, number, previous } = write;
        let (user, change) = match entry {
            // A node of release 0.4 exports these.
            Entry::Value { key, .. } if key.space().is_internal() => return Ok(true),
            Entry::Value { key, content: Content::String(bytes), ttl_ms } => {
                return self.add_value(key, bytes, ttl_ms.map_or(Ttl::Infinite, Ttl::Ms)).await;
            }
            Entry::Value { key, content: Content::Members(kind, members), ttl_ms } => {
                let store = &self.values.0;
                let key = store.layout().await?.current.place(key);
                let part = CollectionPart { backup, key, kind, members, ttl_ms, number, previous };
                return Ok(part.add_to(store).await?);
            }
            Entry::Job { queue, bytes } => {
                // No owner has term 0, so restored jobs precede all jobs that the cluster has accepted itself.
                let epoch = Epoch { term: 0, owner: Incarnation(backup) };
                let key = queue.job_key(Stamp { epoch, index: number });
                return self.add_value(key, bytes, Ttl::Infinite).await;
            }
            Entry::Publication { channel, history_size, history_ttl_ms, message, ttl_ms } => {
                let options = ChannelOptions { history_size, history_ttl_ms, ..Default::default() };
                let restore = Restore::Publication { message, ttl_ms, offset: number, previous };
                return self.send_restore(channel, options, restore).await;
            }
            Entry::Attribute { user, key, value } => (user, UserChange::Set { key, value }),
            Entry::Subscription { user, channel } => (user, UserChange::Subscribe(channel)),
            Entry::Revocation { user, revoked, ttl_ms } => (user, revoked.into_change(ttl_ms)),
        };
        let options = self.owners.channels.of(&user).map(|it| it.options()).unwrap_or_default();
        self.send_restore(user, options, Restore::User(change)).await
    }

    /// Each value is an operation of its own. Values that share one would count as a transaction when replicas are
    /// merged.
    async fn add_value(&self, key: ValueKey, bytes: Bytes, ttl: Ttl) -> Result<bool, ApiError> {
        let key = self.values.0.layout().await?.current.place(key);
        let step = ValueStep::new(key, ValueEdit::Set(bytes, ttl)).only_if(Condition::Absent);
        Ok(self.values.0.run_step(step).await?.is_done())
    }

    async fn send_restore(
        &self,
        channel: Channel,
        options: ChannelOptions,
        restore: Restore,
    ) -> Result<bool, ApiError> {
        let kind = RequestKind::Operation(OperationBody::Restore(Box::new(restore)));
        match self.owners.requester.request(channel, options, kind).await {
            Ok(_) => Ok(true),
            Err(ApiError::Refused(Restore::SKIPPED)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
