//! Drops the writes of a caller that has left, unless their owner has started them. The caller may have retried them.
use std::sync::Mutex;

use tokio_util::sync::CancellationToken;

use super::{Store, StoreError, StoreFuture};
use orbweb_delivery::event::{Event, Reply, RequestId, RequestKind};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::OperationBody;
use orbweb_protocol::value::{ValueReply, ValueRequest};
use orbweb_runtime::tasks::lock;

/// The writes of one caller that [`Store::withdraw`] can drop.
#[derive(Debug, Default)]
pub struct Withdrawal {
    sent: Mutex<Vec<(RequestId, Slot)>>,
    token: CancellationToken,
}

impl Withdrawal {
    /// It is cancelled when the writes are withdrawn. A task that writes for several callers watches it.
    pub fn token(&self) -> &CancellationToken {
        &self.token
    }

    /// Forgets the writes. Call this when all have their replies.
    pub fn clear(&self) {
        lock(&self.sent).clear();
    }
}

impl Store {
    /// Withdraws writes. Those that haven't started fail with [`StoreError::Busy`], and so do later ones.
    pub async fn withdraw(&self, withdrawal: &Withdrawal) {
        withdrawal.token.cancel();
        let sent = std::mem::take(&mut *lock(&withdrawal.sent));
        for (request, slot) in sent {
            // This fails only when the node stops.
            let _ignored = self.inner.engine.push(Event::Withdraw(request, slot)).await;
        }
    }

    /// The reply to a withdrawn write is a conflict.
    pub(super) fn write_unless_withdrawn(
        &self,
        request: ValueRequest,
        withdrawal: &Withdrawal,
    ) -> Result<StoreFuture<ValueReply>, StoreError> {
        if withdrawal.token.is_cancelled() {
            return Err(StoreError::Busy);
        }

        request.check()?;
        let slot = request.slot(self.inner.slots)?;
        let sent = self.send(RequestKind::Operation(OperationBody::Values(request.into())))?;
        if let Some(id) = sent.id {
            lock(&withdrawal.sent).push((id, slot));
        }

        let extract = |reply| if let Reply::Values(reply) = reply { Some(reply) } else { None };
        Ok(StoreFuture::new(Ok(sent), extract, StoreError::OutcomeUnknown))
    }
}
