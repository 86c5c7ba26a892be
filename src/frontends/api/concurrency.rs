//! Runs the sub-requests of one call with bounded concurrency.
use futures_util::stream::{FuturesUnordered, StreamExt as _};

/// How many sub-requests of one call are in flight at once. Other callers then queue behind this many requests instead
/// of a thousand. A lower value isn't better: fewer messages are batched to other nodes and clients, so everything
/// takes longer. Measured next to a channel with 60 publications per call, other callers waited longer with 8, and
/// longest with 2.
pub(super) const CONCURRENCY: usize = 32;
/// Maximum number of rounds. Larger calls get a higher concurrency, so that they complete before their deadline.
const ROUNDS_MAX: usize = 128;

/// Runs the futures with the usual concurrency. They start in input order, and the results keep that order.
pub(super) async fn run_buffered<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    run_concurrently(CONCURRENCY.max(futures.size_hint().0.div_ceil(ROUNDS_MAX)), futures).await
}

/// The same with this concurrency. A slow future takes up one place, and holds back no others.
pub(super) async fn run_concurrently<F: Future>(
    concurrency: usize,
    futures: impl Iterator<Item = F>,
) -> Vec<F::Output> {
    let (mut running, mut results) = (FuturesUnordered::new(), Vec::new());
    for (index, future) in futures.enumerate() {
        if running.len() == concurrency {
            results.extend(running.next().await);
        }
        running.push(numbered(index, future));
    }
    while let Some(result) = running.next().await {
        results.push(result);
    }

    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

async fn numbered<F: Future>(index: usize, future: F) -> (usize, F::Output) {
    (index, future.await)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn concurrency_is_bounded_and_results_keep_their_order() {
        let (running, peak) = (Cell::new(0), Cell::new(0));
        let task = async |n: usize| {
            running.update(|running| running + 1);
            peak.set(peak.get().max(running.get()));
            // Among concurrent tasks, the later ones finish first.
            for _ in 0..CONCURRENCY - n % CONCURRENCY {
                tokio::task::yield_now().await;
            }
            running.update(|running| running - 1);
            n
        };
        let results = run_buffered((0..100).map(task)).await;
        assert_eq!(results, Vec::from_iter(0..100));
        assert_eq!(peak.get(), CONCURRENCY);
    }
}
