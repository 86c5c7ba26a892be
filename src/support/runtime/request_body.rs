//! Reads HTTP request bodies with limits on size, time and memory. The gateway and the server API read every body
//! through this module, so that no client can keep a node waiting for data that never arrives.
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::StreamExt as _;
use thiserror::Error;
use tokio::time::{Instant, timeout_at};

use crate::memory::MemoryTracker;

/// The time that any body may take, however small it is.
pub const BASE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout grows by one second for each this many bytes received. Phones with poor reception send this slowly.
pub const BYTES_PER_SECOND_MIN: usize = 4 * 1024;
/// A body up to this size is always accepted; otherwise a few large bodies would block all others. The limit on
/// concurrent requests bounds how many there are.
pub const SMALL_BODY_BYTES_MAX: u64 = 32 * 1024;

/// Why a request body wasn't read completely.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum BodyError {
    /// The client sends too slowly, or not at all.
    #[error(
        "timed out reading the body: the limit is {} s, plus 1 s for each {} KiB received",
        BASE_TIMEOUT.as_secs(),
        BYTES_PER_SECOND_MIN / 1024
    )]
    Timeout,
    /// The client closed the connection, or violated the HTTP protocol.
    #[error("the body is truncated")]
    Truncated,
    /// The body is larger than this many bytes.
    #[error("the body has more than {0} bytes")]
    TooLarge(usize),
    /// Too many other bodies are in flight.
    #[error("this node has no memory for more requests: try again in a few seconds")]
    NoMemory,
}

/// Reads a whole body.
pub async fn read(
    body: Body,
    bytes_max: usize,
    tracker: MemoryTracker,
) -> Result<Bytes, BodyError> {
    let (bytes, is_complete) = read_up_to(body, bytes_max, tracker).await?;
    if is_complete { Ok(bytes) } else { Err(BodyError::TooLarge(bytes_max)) }
}

/// Reads a body until it ends or exceeds `bytes_max`, and returns whether it is complete. The tracker counts its memory
/// until the returned bytes are dropped.
pub async fn read_up_to(
    body: Body,
    bytes_max: usize,
    mut tracker: MemoryTracker,
) -> Result<(Bytes, bool), BodyError> {
    let mut chunks = body.into_data_stream();
    let mut buffer = Vec::new();
    let started_at = Instant::now();
    let is_complete = loop {
        let extra_time = Duration::from_secs((buffer.len() / BYTES_PER_SECOND_MIN) as u64);
        let next = timeout_at(started_at + BASE_TIMEOUT + extra_time, chunks.next()).await;
        let Some(chunk) = next.map_err(|_| BodyError::Timeout)? else { break true };
        let chunk = chunk.map_err(|_| BodyError::Truncated)?;
        reserve(&mut buffer, chunk.len(), bytes_max, &mut tracker)?;
        // Copy the chunk, because it keeps the HTTP read buffer alive.
        buffer.extend_from_slice(&chunk);
        if buffer.len() > bytes_max {
            break false;
        }
    };
    Ok((tracker.attach_to(buffer), is_complete))
}

/// Reserves capacity for `additional` bytes. The tracker counts the whole capacity.
fn reserve(
    buffer: &mut Vec<u8>,
    additional: usize,
    bytes_max: usize,
    tracker: &mut MemoryTracker,
) -> Result<(), BodyError> {
    let needed = buffer.len() + additional;
    if needed <= buffer.capacity() {
        return Ok(());
    }
    let capacity = needed.max(bytes_max.min(2 * buffer.capacity()));
    tracker.add(capacity - buffer.capacity());
    if !tracker.is_within_capacity() && tracker.bytes() > SMALL_BODY_BYTES_MAX {
        return Err(BodyError::NoMemory);
    }
    buffer.reserve_exact(capacity - buffer.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::stream::{self, Stream};

    use super::*;
    use crate::memory::{MemoryBudget, MemoryCategory};

    /// An endless body that sends a chunk of this many bytes each second.
    fn chunks(bytes: usize) -> impl Stream<Item = Result<Bytes, Infallible>> + Send {
        stream::unfold((), move |()| async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Some((Ok(Bytes::from(vec![b'x'; bytes])), ()))
        })
    }

    #[tokio::test(start_paused = true)]
    async fn an_endless_slow_body_times_out() {
        let memory = MemoryBudget::default();
        for (bytes, seconds) in [(0, 10), (1, 10), (BYTES_PER_SECOND_MIN / 2, 19)] {
            let started_at = Instant::now();
            let result =
                read(Body::from_stream(chunks(bytes)), 1 << 20, memory.incoming_tracker()).await;
            assert_eq!(
                (result, started_at.elapsed().as_secs()),
                (Err(BodyError::Timeout), seconds)
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_may_finish_a_large_body() {
        let memory = MemoryBudget::default();
        let photo = chunks(BYTES_PER_SECOND_MIN).take(100);
        let result = read(Body::from_stream(photo), 1 << 20, memory.incoming_tracker()).await;
        assert_eq!(result.map(|result| result.len()), Ok(100 * BYTES_PER_SECOND_MIN));
    }

    #[tokio::test(start_paused = true)]
    async fn bodies_are_counted_while_they_arrive_and_until_they_are_dropped() {
        let memory = MemoryBudget::new(16 << 20);
        let large = || Body::from_stream(chunks(300_000).take(3));
        let (first, second) = tokio::join!(
            read(large(), 1 << 20, memory.incoming_tracker()),
            read(large(), 1 << 20, memory.incoming_tracker())
        );
        let first = first.or(second).expect("there is memory for one of them");
        assert!((900_000..=1 << 20).contains(&memory.used_by(MemoryCategory::Incoming)));
        assert_eq!(
            read(large(), 1 << 20, memory.incoming_tracker()).await,
            Err(BodyError::NoMemory)
        );
        let small = Body::from_stream(chunks(30_000).take(1));
        assert!(
            read(small, 1 << 20, memory.incoming_tracker()).await.is_ok(),
            "a small body is always accepted"
        );
        drop(first);
        assert_eq!(memory.used_by(MemoryCategory::Incoming), 0);
        let (prefix, is_complete) =
            read_up_to(large(), 500_000, memory.incoming_tracker()).await.expect("enough memory");
        assert_eq!((prefix.len(), is_complete), (600_000, false));
    }
}
