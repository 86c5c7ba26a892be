//! BBR carries large frames over a long and narrow path.
use tokio::time::{Instant, sleep};

use super::faulty_socket::NarrowPath;
use super::*;

const FRAME_BYTES: usize = 500_000;
const FRAMES: usize = 8;
const BURSTS: usize = 2;
/// 20 Mbit/s, with a round trip of 80 ms.
const BETWEEN_REGIONS: NarrowPath = NarrowPath {
    bytes_per_ms: 2_500,
    delay: Duration::from_millis(80),
    queue: Duration::from_millis(50),
    loss: 0.0,
};

#[derive(Debug)]
struct Cost {
    /// The bytes on the wire for each byte of the frames.
    overhead: f64,
    /// The share of the bandwidth that carried them.
    utilization: f64,
}

/// Sends bursts of large frames, with pauses between them.
async fn transfer(path: NarrowPath) -> Cost {
    let secret = Secret::generate();
    let [mut a, mut b] = ["a", "b"]
        .map(|name| NodeBuilder::new(name, &secret).with(|it| it.uses_bbr = true).start());
    a.socket.narrow(path);
    link(&mut a, &mut b).await;
    a.socket.record();

    let frame = PeerFrame::Bus { packet: vec![0; FRAME_BYTES].into() };
    let mut busy = Duration::ZERO;
    for _ in 0..BURSTS {
        sleep(Duration::from_millis(500)).await;
        let started_at = Instant::now();
        for _ in 0..FRAMES {
            assert_eq!(a.send(&b, Lane::Data, &frame), SendOutcome::Queued);
        }
        b.receive_frames(FRAMES).await;
        busy += started_at.elapsed();
    }

    let bytes = (BURSTS * FRAMES * FRAME_BYTES) as f64;
    Cost {
        overhead: a.socket.sent().len() as f64 / bytes,
        utilization: bytes / (f64::from(path.bytes_per_ms) * busy.as_millis() as f64),
    }
}

/// Without the ceiling, most packets overflow the queue.
#[tokio::test(start_paused = true)]
async fn bbr_sends_large_frames_once_although_the_queue_is_short() {
    let cost = transfer(NarrowPath { queue: Duration::from_millis(10), ..BETWEEN_REGIONS }).await;
    assert!(cost.overhead < 1.3 && cost.utilization > 0.7, "{cost:?}");
}

#[tokio::test(start_paused = true)]
async fn bbr_fills_a_path_that_loses_packets_by_chance() {
    let cost = transfer(NarrowPath { loss: 0.05, ..BETWEEN_REGIONS }).await;
    assert!(cost.overhead < 1.3 && cost.utilization > 0.7, "{cost:?}");
}
