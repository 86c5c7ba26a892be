//! The streams that the blocked `XREAD` of a connection waits for. Each wait is a request that lasts for seconds, and a
//! reader repeats its command after each entry. So the waits outlive the command, and the next one reuses them.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::sleep;

use super::RETRY_INTERVAL;
use orbweb_client::store::Store;
use orbweb_protocol::collection::EntryId;
use orbweb_protocol::value::ValueKey;

/// The pending requests of a node are limited, so a reader of more streams polls the others.
const WAITS_MAX: usize = 4096;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A stream, with the last id that its reader has.
type Position = (ValueKey, Option<EntryId>);

#[derive(Default)]
pub(crate) struct StreamWaits {
    by_position: BTreeMap<Position, AbortHandle>,
    pending: FuturesUnordered<Abortable<BoxFuture<'static, Position>>>,
}

impl StreamWaits {
    /// Waits for a stream that may have a later entry. `None` if all must be read. Cancel-safe.
    pub(super) async fn next(&mut self, store: &Store, positions: &[Position]) -> Option<ValueKey> {
        self.wait_only_for(store, positions.iter().take(WAITS_MAX).collect());

        let polls = positions.len() > WAITS_MAX;
        loop {
            let finished = tokio::select! {
                biased;
                finished = self.pending.next() => finished?,
                () = sleep(POLL_INTERVAL), if polls => return None,
            };
            if let Ok(position) = finished {
                self.by_position.remove(&position);
                return (!polls).then_some(position.0);
            }
        }
    }

    fn wait_only_for(&mut self, store: &Store, mut wanted: BTreeSet<&Position>) {
        for (_, wait) in self.by_position.extract_if(.., |position, _| !wanted.remove(position)) {
            wait.abort();
        }

        for position in wanted {
            let (wait, handle) = abortable(wait(store.clone(), position.clone()).boxed());
            self.pending.push(wait);
            self.by_position.insert(position.clone(), handle);
        }
    }
}

async fn wait(store: Store, position: Position) -> Position {
    let (key, after) = &position;
    while store.wait_for_entries(key, after.unwrap_or(EntryId::MAX)).await.is_err() {
        sleep(RETRY_INTERVAL).await;
    }
    position
}
