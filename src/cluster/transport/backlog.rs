//! A bounded frame queue for one lane of a link. A push never waits for capacity. Small frames are appended to one
//! buffer, which the writer passes to QUIC as one chunk. A push wakes no writer: see `stream_writer.rs`.
use std::collections::VecDeque;
use std::sync::Mutex;

use bytes::Bytes;

use orbweb_runtime::tasks::lock;

use super::frames::{FrameError, LANE_FRAME_BYTES_MAX, WireFrame, encode_direct};
use orbweb_protocol::peer::PeerFrame;
use orbweb_protocol::repeated_payload::{LastPayload, PROTOCOL_OF_REPEATED_PAYLOADS};

/// Bytes taken from the queue for one write: enough to fill packets. They stop counting towards the queue's limit, but
/// are small compared with it.
const WRITE_BYTES: usize = 256 << 10;
/// A buffer of this size gets no more frames, because growing it would copy too much.
const CHUNK_BYTES: usize = 32 << 10;
/// Larger frames are written without a copy. For smaller ones, copying is cheaper.
const COPY_BYTES_MAX: usize = 4 << 10;

/// The queue is full; the frame was dropped and counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct BacklogFull;

/// The position of a frame that was queued.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub(super) enum Queued {
    /// The queue was empty, so the sender must flush it.
    First,
    /// The frame is written together with an earlier one.
    Later,
}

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
}

#[derive(Default)]
struct FrameQueue {
    /// The older bytes, each chunk with the number of frames that end in it.
    chunks: VecDeque<(Bytes, usize)>,
    /// The newest frames, and their number.
    buffer: Vec<u8>,
    buffered_frames: usize,
    /// The totals of the chunks and the buffer.
    frames: usize,
    bytes: usize,
    /// The last large payload that was encoded into this queue. The peer keeps it, so later frames may refer to it.
    last_payload: LastPayload,
}

impl FrameQueue {
    /// Moves the bytes of the buffer into a chunk. A small buffer is copied, and reused.
    fn seal_buffer(&mut self) {
        if self.buffer.is_empty() {
            return;
        }

        let chunk = if self.buffer.capacity() <= COPY_BYTES_MAX {
            Bytes::copy_from_slice(&self.buffer)
        } else {
            std::mem::take(&mut self.buffer).into()
        };
        self.buffer.clear();
        self.chunks.push_back((chunk, std::mem::take(&mut self.buffered_frames)));
    }

    /// Seals a buffer that has to wait for the writer. Chunks pile up while the peer is stalled, and the limit doesn't
    /// count spare capacity.
    fn shrink_and_seal_buffer(&mut self) {
        self.buffer.shrink_to_fit();
        self.seal_buffer();
    }

    /// Records that the buffer has one more frame.
    fn end_buffered_frame(&mut self) {
        self.buffered_frames += 1;
        if self.buffer.len() >= CHUNK_BYTES {
            self.shrink_and_seal_buffer();
        }
    }
}

impl LinkBacklog {
    pub(super) fn new(limits: BacklogLimits) -> Self {
        Self { limits, queue: Mutex::default() }
    }

    /// Appends an encoded frame, or fails if the queue is full.
    pub(super) fn try_push(&self, frame: WireFrame) -> Result<Queued, BacklogFull> {
        let mut queue = lock(&self.queue);
        let queued = self.admit(&mut queue, frame.len())?;
        queue.buffer.extend_from_slice(&frame.head);
        if frame.body.len() <= COPY_BYTES_MAX {
            queue.buffer.extend_from_slice(&frame.body);
            queue.end_buffered_frame();
        } else {
            queue.shrink_and_seal_buffer();
            queue.chunks.push_back((frame.body, 1));
        }
        Ok(queued)
    }

    /// Encodes a frame into the queue, for a link with this protocol version. After any error, the queue has the same frames.
    pub(super) fn try_encode(
        &self,
        frame: &PeerFrame,
        version: u16,
    ) -> Result<Result<Queued, BacklogFull>, FrameError> {
        let queue = &mut *lock(&self.queue);
        let (len, capacity) = (queue.buffer.len(), queue.buffer.capacity());
        let last = (version >= PROTOCOL_OF_REPEATED_PAYLOADS).then_some(&mut queue.last_payload);
        let result =
            encode_direct(frame, last, &mut queue.buffer).map(|bytes| self.admit(queue, bytes));
        if matches!(result, Ok(Ok(_))) {
            queue.end_buffered_frame();
        } else {
            queue.buffer.truncate(len);
            queue.buffer.shrink_to(capacity);
            queue.last_payload = LastPayload::default();
        }
        result
    }

    /// Counts a new frame towards the limits.
    fn admit(&self, queue: &mut FrameQueue, bytes: usize) -> Result<Queued, BacklogFull> {
        if queue.frames >= self.limits.frames || queue.bytes + bytes > self.limits.bytes {
            return Err(BacklogFull);
        }
        (queue.frames, queue.bytes) = (queue.frames + 1, queue.bytes + bytes);
        Ok(if queue.frames == 1 { Queued::First } else { Queued::Later })
    }

    pub(super) fn is_empty(&self) -> bool {
        lock(&self.queue).frames == 0
    }

    /// Moves one write's worth into `chunks`, and returns the number of frames that end in it.
    pub(super) fn take(&self, chunks: &mut Vec<Bytes>) -> usize {
        let (mut queue, mut frames, mut bytes) = (lock(&self.queue), 0, 0);
        queue.seal_buffer();
        while bytes < WRITE_BYTES
            && let Some((chunk, chunk_frames)) = queue.chunks.pop_front()
        {
            (frames, bytes) = (frames + chunk_frames, bytes + chunk.len());
            chunks.push(chunk);
        }
        (queue.frames, queue.bytes) = (queue.frames - frames, queue.bytes - bytes);
        frames
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frames::{LaneFrame, split_frame};
    use orbweb_protocol::channel::Channel;
    use orbweb_protocol::ids::Slot;
    use orbweb_protocol::link::{PROTOCOL_MAX, PROTOCOL_MIN};
    use orbweb_protocol::message::Message;

    fn wire_frame(head: usize, body: usize) -> WireFrame {
        WireFrame { head: vec![1; head].into(), body: vec![2; body].into() }
    }

    #[test]
    fn a_push_fails_at_the_frame_limit_and_at_the_byte_limit() {
        let backlog = LinkBacklog::new(BacklogLimits { frames: 2, bytes: 100 });
        assert_eq!(backlog.try_push(wire_frame(0, 101)), Err(BacklogFull));
        assert_eq!(backlog.try_push(wire_frame(10, 80)), Ok(Queued::First));
        assert_eq!(backlog.try_push(wire_frame(0, 11)), Err(BacklogFull));
        assert_eq!(backlog.try_push(wire_frame(0, 10)), Ok(Queued::Later));
        assert_eq!(backlog.try_push(wire_frame(0, 0)), Err(BacklogFull));
        assert_eq!(backlog.take(&mut Vec::new()), 2);
        assert_eq!(backlog.try_push(wire_frame(0, 100)), Ok(Queued::First));
    }

    #[test]
    fn small_frames_are_coalesced_in_order_around_large_ones() {
        let large = COPY_BYTES_MAX + 1;
        let lens = |frames: Vec<WireFrame>| {
            let (backlog, mut chunks) = (LinkBacklog::new(BacklogLimits::DATA), Vec::new());
            for frame in &frames {
                assert!(backlog.try_push(frame.clone()).is_ok());
            }
            assert_eq!(backlog.take(&mut chunks), frames.len());
            chunks.iter().map(Bytes::len).collect::<Vec<_>>()
        };
        let mixed =
            vec![wire_frame(0, 5), wire_frame(3, large), wire_frame(0, 7), wire_frame(0, 1)];
        assert_eq!(lens(mixed), [5 + 3, large, 7 + 1]);
        assert_eq!(lens(vec![wire_frame(0, 5)]), [5]);
        assert_eq!(lens(vec![wire_frame(3, 5)]), [3 + 5]);
    }

    #[test]
    fn a_full_queue_allocates_little_more_than_its_limit() {
        let limits = BacklogLimits { frames: usize::MAX, bytes: 1 << 20 };
        let mixed = [1000, 1000, 1000, 1000, 1000, COPY_BYTES_MAX + 1];
        for bodies in [&[120][..], &[1000], &[COPY_BYTES_MAX], &mixed] {
            let backlog = LinkBacklog::new(limits);
            let mut frames = bodies.iter().cycle().map(|body| wire_frame(8, *body));
            while backlog.try_push(frames.next().unwrap()).is_ok() {}
            let chunks = std::mem::take(&mut lock(&backlog.queue).chunks);
            let allocated: usize =
                chunks.into_iter().map(|(chunk, _)| Vec::from(chunk).capacity()).sum();
            let expected = limits.bytes / 2..=limits.bytes;
            assert!(expected.contains(&allocated), "{bodies:?}: {allocated}");
        }
    }

    fn ephemeral(byte: u8) -> PeerFrame {
        let message = Message { data: vec![byte; 1_000].into(), ..Message::default() };
        let channel = Channel::parse("news").unwrap();
        PeerFrame::Ephemeral { slot: Slot(0), channel, message: message.into() }
    }

    #[test]
    fn a_repeated_payload_is_queued_once_unless_its_frame_was_dropped_or_the_peer_is_old() {
        let (first, second) = (ephemeral(1), ephemeral(2));
        for (version, copies) in [(PROTOCOL_MAX, 2), (PROTOCOL_MIN, 4)] {
            let backlog = LinkBacklog::new(BacklogLimits { frames: 2, bytes: 10_000 });
            let mut chunks = Vec::new();
            for (frame, next) in [(&first, &second), (&second, &first)] {
                assert!(backlog.try_encode(frame, version).unwrap().is_ok());
                assert!(backlog.try_encode(frame, version).unwrap().is_ok());
                assert_eq!(backlog.try_encode(next, version).unwrap(), Err(BacklogFull));
                backlog.take(&mut chunks);
            }

            let (mut stream, mut last) = (chunks.concat()[..].into(), LastPayload::default());
            assert_eq!(bytes::BytesMut::len(&stream) / 1_000, copies);
            for expected in [&first, &first, &second, &second] {
                let payload = split_frame(&mut stream, 10_000).unwrap().unwrap();
                let frame = LaneFrame::parse(payload, &mut last).unwrap();
                assert_eq!(frame, LaneFrame::Direct(expected.clone()));
            }
        }
    }

    #[test]
    fn a_frame_that_is_refused_after_its_encoding_leaves_no_bytes() {
        let frame = |bytes| PeerFrame::Bus { packet: vec![7; bytes].into() };
        let backlog = LinkBacklog::new(BacklogLimits { frames: 9, bytes: 100 });
        assert_eq!(backlog.try_encode(&frame(1), PROTOCOL_MIN).unwrap(), Ok(Queued::First));
        assert_eq!(backlog.try_encode(&frame(100), PROTOCOL_MIN).unwrap(), Err(BacklogFull));
        assert!(backlog.try_encode(&frame(LANE_FRAME_BYTES_MAX), PROTOCOL_MIN).is_err());
        assert_eq!(backlog.try_encode(&frame(2), PROTOCOL_MIN).unwrap(), Ok(Queued::Later));
        let (mut chunks, mut expected) = (Vec::new(), Vec::new());
        for bytes in [1, 2] {
            encode_direct(&frame(bytes), None, &mut expected).unwrap();
        }
        assert_eq!((backlog.take(&mut chunks), chunks.concat()), (2, expected));
    }
}
