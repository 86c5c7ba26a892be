//! A bounded frame queue for one lane of a link. A push never blocks. The writer takes frames in batches and coalesces
//! them.
use std::collections::VecDeque;
use std::sync::Mutex;

use bytes::{Bytes, BytesMut};
use tokio::sync::Notify;

use orbweb_runtime::tasks::lock;

use super::frames::{LANE_FRAME_BYTES_MAX, WireFrame};

/// Bytes taken from the queue for one write: enough to fill packets. They stop counting towards the queue's limit, but
/// are small compared with it.
const WRITE_BYTES: usize = 256 << 10;
/// Larger frames are written without a copy. For smaller ones, copying is cheaper.
const COPY_BYTES_MAX: usize = 4 << 10;

/// The queue is full; the frame was dropped and counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct BacklogFull;

/// The limits of a queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct BacklogLimits {
    pub(super) frames: usize,
    pub(super) bytes: usize,
}

impl BacklogLimits {
    /// The link stream, a fourth QUIC stream beside the three lanes, carries hellos, pings and gossip. The limit is two
    /// seconds of gossip at its peak rate: older gossip is worthless.
    pub(super) const LINK: Self = Self { frames: 64, bytes: 4 << 20 };
    /// Claims and acknowledgements: as many as 10,000 operations cause in a second, or one frame of the maximum size.
    pub(super) const CONTROL: Self = Self { frames: 16 << 10, bytes: 2 * LANE_FRAME_BYTES_MAX };
    /// Operations and deliveries: a quarter of a second of a state machine's maximum output.
    pub(super) const DATA: Self = Self { frames: 64 << 10, bytes: 2 * LANE_FRAME_BYTES_MAX };
    /// Snapshots of channel histories. Their senders enforce their own, much lower, budget.
    pub(super) const BULK: Self = Self { frames: 4 << 10, bytes: 2 * LANE_FRAME_BYTES_MAX };
}

/// The send queue of one lane.
pub(super) struct LinkBacklog {
    limits: BacklogLimits,
    queue: Mutex<FrameQueue>,
    not_empty: Notify,
}

#[derive(Default)]
struct FrameQueue {
    frames: VecDeque<WireFrame>,
    bytes: usize,
}

impl LinkBacklog {
    pub(super) fn new(limits: BacklogLimits) -> Self {
        Self { limits, queue: Mutex::default(), not_empty: Notify::new() }
    }

    /// Appends a frame, or fails if the queue is full. Never blocks.
    pub(super) fn try_push(&self, frame: WireFrame) -> Result<(), BacklogFull> {
        let mut queue = lock(&self.queue);
        let bytes = queue.bytes + frame.len();
        if queue.frames.len() >= self.limits.frames || bytes > self.limits.bytes {
            return Err(BacklogFull);
        }
        let was_empty = queue.frames.is_empty();
        queue.bytes = bytes;
        queue.frames.push_back(frame);
        drop(queue);
        if was_empty {
            self.not_empty.notify_one();
        }
        Ok(())
    }

    /// Waits for frames and takes one write's worth. Returns the chunks and the number of frames. Supports one
    /// consumer. Cancel safe.
    pub(super) async fn drain(&self) -> (Vec<Bytes>, usize) {
        loop {
            let batch = self.take();
            if batch.1 > 0 {
                return batch;
            }
            self.not_empty.notified().await;
        }
    }

    fn take(&self) -> (Vec<Bytes>, usize) {
        let mut taken = Vec::new();
        let mut bytes = 0;
        let mut queue = lock(&self.queue);
        while bytes < WRITE_BYTES
            && let Some(frame) = queue.frames.pop_front()
        {
            bytes += frame.len();
            taken.push(frame);
        }
        queue.bytes -= bytes;
        drop(queue);
        let frames = taken.len();
        (coalesce(taken), frames)
    }
}

/// Coalesces small frames. Large frames, and a single frame, are not copied.
fn coalesce(mut frames: Vec<WireFrame>) -> Vec<Bytes> {
    if let [single] = &mut frames[..]
        && single.head.is_empty()
    {
        return vec![std::mem::take(&mut single.body)];
    }
    let copied = |frame: &WireFrame| match frame.body.len() {
        large if large > COPY_BYTES_MAX => frame.head.len(),
        small => frame.head.len() + small,
    };
    let capacity = frames.iter().map(copied).sum();
    let (mut chunks, mut coalesced) = (Vec::new(), BytesMut::with_capacity(capacity));
    for frame in frames {
        coalesced.extend_from_slice(&frame.head);
        if frame.body.len() <= COPY_BYTES_MAX {
            coalesced.extend_from_slice(&frame.body);
            continue;
        }
        if !coalesced.is_empty() {
            chunks.push(coalesced.split().freeze());
        }
        chunks.push(frame.body);
    }
    if !coalesced.is_empty() {
        chunks.push(coalesced.freeze());
    }
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wire_frame(head: usize, body: usize) -> WireFrame {
        WireFrame { head: vec![1; head].into(), body: vec![2; body].into() }
    }

    #[test]
    fn a_push_fails_at_the_frame_limit_and_at_the_byte_limit() {
        let backlog = LinkBacklog::new(BacklogLimits { frames: 2, bytes: 100 });
        assert_eq!(backlog.try_push(wire_frame(0, 101)), Err(BacklogFull));
        assert_eq!(backlog.try_push(wire_frame(10, 80)), Ok(()));
        assert_eq!(backlog.try_push(wire_frame(0, 11)), Err(BacklogFull));
        assert_eq!(backlog.try_push(wire_frame(0, 10)), Ok(()));
        assert_eq!(backlog.try_push(wire_frame(0, 0)), Err(BacklogFull));
        assert_eq!(backlog.take().1, 2);
        assert_eq!(backlog.try_push(wire_frame(0, 100)), Ok(()));
    }

    #[test]
    fn small_frames_are_coalesced_in_order_around_large_ones() {
        let large = COPY_BYTES_MAX + 1;
        let lens =
            |frames: Vec<WireFrame>| coalesce(frames).iter().map(Bytes::len).collect::<Vec<_>>();
        let mixed =
            vec![wire_frame(0, 5), wire_frame(3, large), wire_frame(0, 7), wire_frame(0, 1)];
        assert_eq!(lens(mixed), [5 + 3, large, 7 + 1]);
        assert_eq!(lens(vec![wire_frame(0, 5)]), [5]);
        assert_eq!(lens(vec![wire_frame(3, 5)]), [3 + 5]);
    }

    #[tokio::test]
    async fn a_push_wakes_the_writer() {
        let backlog = LinkBacklog::new(BacklogLimits::LINK);
        let (batch, pushed) =
            tokio::join!(backlog.drain(), async { backlog.try_push(wire_frame(0, 1)) });
        assert_eq!((batch.1, pushed), (1, Ok(())));
    }
}
