//! Takes the bodies of HTTP requests in, bounded in bytes, time and memory. The gateway and the server API read every
//! body with it, so that nobody keeps a node waiting for a rest that never comes.
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::StreamExt as _;
use thiserror::Error;
use tokio::time::{Instant, timeout_at};

use crate::memory::Meter;

/// How long a body may take, however short it is.
pub const TIME: Duration = Duration::from_secs(10);
/// For each so many bytes, a body gets a second more. Phones at the edge of a network send as slowly.
pub const BYTES_PER_SECOND: usize = 4 * 1024;
/// So long a body is always taken: else a few long ones would keep out all others. The places for requests bound
/// how many there are.
pub const SHORT_BYTES: u64 = 32 * 1024;

/// Why the body of a request wasn't read to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum UnreadBody {
    /// The client sends too slowly, or not at all.
    #[error(
        "the body didn't come in time: {} s, and a second more for each {} KiB that came",
        TIME.as_secs(),
        BYTES_PER_SECOND / 1024
    )]
    Late,
    /// The client has ended the connection, or broken the rules of HTTP.
    #[error("the body is cut off")]
    CutOff,
    /// The body is longer than this.
    #[error("the body has more than {0} bytes")]
    TooLong(usize),
    /// Too many other bodies are on their way.
    #[error("this node has no memory for more requests: try again in some seconds")]
    NoMemory,
}

/// Reads a whole body.
pub async fn read(body: Body, bytes_max: usize, meter: Meter) -> Result<Bytes, UnreadBody> {
    let (read, is_whole) = read_most(body, bytes_max, meter).await?;
    if is_whole { Ok(read) } else { Err(UnreadBody::TooLong(bytes_max)) }
}

/// Reads a body until it is longer than allowed, and returns whether that is all of it. The meter counts its memory as
/// long as anybody holds the bytes.
pub async fn read_most(
    body: Body,
    bytes_max: usize,
    mut meter: Meter,
) -> Result<(Bytes, bool), UnreadBody> {
    let mut parts = body.into_data_stream();
    let mut read = Vec::new();
    let began = Instant::now();
    let is_whole = loop {
        let more = Duration::from_secs((read.len() / BYTES_PER_SECOND) as u64);
        let next = timeout_at(began + TIME + more, parts.next()).await;
        let Some(part) = next.map_err(|_| UnreadBody::Late)? else { break true };
        let part = part.map_err(|_| UnreadBody::CutOff)?;
        reserve(&mut read, part.len(), bytes_max, &mut meter)?;
        // Copied, because a part keeps the buffer alive that HTTP has read it into.
        read.extend_from_slice(&part);
        if read.len() > bytes_max {
            break false;
        }
    };
    Ok((meter.hold(read), is_whole))
}

/// Makes room for so many more bytes. The meter counts all that is reserved.
fn reserve(
    read: &mut Vec<u8>,
    more: usize,
    bytes_max: usize,
    meter: &mut Meter,
) -> Result<(), UnreadBody> {
    let needed = read.len() + more;
    if needed <= read.capacity() {
        return Ok(());
    }
    let capacity = needed.max(bytes_max.min(2 * read.capacity()));
    meter.add(capacity - read.capacity());
    if !meter.fits() && meter.bytes() > SHORT_BYTES {
        return Err(UnreadBody::NoMemory);
    }
    read.reserve_exact(capacity - read.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::stream::{self, Stream};

    use super::*;
    use crate::memory::{Memory, MemoryPart};

    /// A client that sends a part of so many bytes each second, without end.
    fn parts(bytes: usize) -> impl Stream<Item = Result<Bytes, Infallible>> + Send {
        stream::unfold((), move |()| async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Some((Ok(Bytes::from(vec![b'x'; bytes])), ()))
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_without_an_end_has_a_time() {
        let memory = Memory::default();
        for (bytes, seconds) in [(0, 10), (1, 10), (BYTES_PER_SECOND / 2, 19)] {
            let began = Instant::now();
            let read = read(Body::from_stream(parts(bytes)), 1 << 20, memory.arriving()).await;
            assert_eq!((read, began.elapsed().as_secs()), (Err(UnreadBody::Late), seconds));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_phone_may_finish_a_long_body() {
        let memory = Memory::default();
        let photo = parts(BYTES_PER_SECOND).take(100);
        let read = read(Body::from_stream(photo), 1 << 20, memory.arriving()).await;
        assert_eq!(read.map(|read| read.len()), Ok(100 * BYTES_PER_SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn bodies_count_while_they_come_and_while_somebody_holds_them() {
        let memory = Memory::new(16 << 20);
        let long = || Body::from_stream(parts(300_000).take(3));
        let (first, second) = tokio::join!(
            read(long(), 1 << 20, memory.arriving()),
            read(long(), 1 << 20, memory.arriving())
        );
        let first = first.or(second).expect("there is room for one of them");
        assert!((900_000..=1 << 20).contains(&memory.used_by(MemoryPart::Arriving)));
        assert_eq!(read(long(), 1 << 20, memory.arriving()).await, Err(UnreadBody::NoMemory));
        let short = Body::from_stream(parts(30_000).take(1));
        assert!(read(short, 1 << 20, memory.arriving()).await.is_ok(), "nobody is kept out");
        drop(first);
        assert_eq!(memory.used_by(MemoryPart::Arriving), 0);
        let (beginning, is_whole) =
            read_most(long(), 500_000, memory.arriving()).await.expect("room");
        assert_eq!((beginning.len(), is_whole), (600_000, false));
    }
}
