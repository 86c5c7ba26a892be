//! A node counts about as much memory as its process takes. A test program of its own, so that
//! nothing else takes or frees memory meanwhile. It reads `/proc`.
#![cfg(target_os = "linux")]
use orbweb::ownership::holding::Holding;
use orbweb::protocol::channel::{Channel, ChannelOptions};
use orbweb::protocol::ids::{Epoch, Incarnation};
use orbweb::protocol::message::{Message, OperationId};
use orbweb::protocol::time::Millis;

const OPTIONS: ChannelOptions = ChannelOptions {
    history_size: 100,
    history_ttl_ms: 60_000,
    presence: false,
    join_leave: false,
};

/// Resident bytes of this process, files excepted.
fn resident() -> usize {
    let pages = std::fs::read_to_string("/proc/self/statm").expect("Linux");
    let pages: Vec<usize> = pages.split(' ').map_while(|n| n.parse().ok()).collect();
    (pages[1] - pages[2]) * rustix::param::page_size()
}

/// Each case needs more memory than the ones before have left free.
#[test]
fn the_count_is_about_what_the_process_takes() {
    for (streams, each, bytes) in [(40_000, 1, 100), (10_000, 20, 100), (60, 50, 65_000)] {
        let (before, mut holding) = (resident(), Holding::default());
        for number in 0..streams * each {
            let channel = Channel::parse(&format!("chat:{}", number % streams)).expect("a name");
            let at = (Epoch { term: 1, owner: Incarnation(1) }, number + 1);
            let operation = OperationId { gateway: Incarnation(9), number: number + 1 };
            let message = Message { data: vec![b'x'; bytes].into(), ..Message::default() };
            holding.append(&channel, OPTIONS, at, operation, message.into(), None, Millis(1));
        }
        let (counted, taken) = (holding.bytes(), resident() - before);
        let most = counted.max(taken) as f64 / counted.min(taken) as f64;
        assert!(
            most < 1.25,
            "{streams} streams of {each} × {bytes} bytes: {counted} bytes are counted, {taken} taken"
        );
        // Kept until the end. Otherwise the next case would first use the memory that this one frees.
        std::mem::forget(holding);
    }
}
