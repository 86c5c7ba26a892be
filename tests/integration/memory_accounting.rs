//! Checks that a node's memory accounting is close to the resident memory of its process. This is a separate test
//! binary, so that nothing else allocates or frees memory meanwhile. It reads `/proc`.
#![cfg(target_os = "linux")]
use orbweb_protocol::backend::EventFilter;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{Epoch, Incarnation};
use orbweb_protocol::message::{Message, OperationId};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_slots::slot_data::{ChangeSource, NewPublication, SlotData};

const OPTIONS: ChannelOptions = ChannelOptions {
    history_size: 100,
    history_ttl_ms: 60_000,
    presence: false,
    join_leave: false,
};

/// Resident bytes of this process, excluding file-backed pages.
fn resident_bytes() -> usize {
    let pages = std::fs::read_to_string("/proc/self/statm").expect("Linux");
    let pages: Vec<usize> = pages.split(' ').map_while(|n| n.parse().ok()).collect();
    (pages[1] - pages[2]) * rustix::param::page_size()
}

/// Each case needs more memory than the previous cases have freed.
#[test]
fn accounted_memory_is_close_to_resident_memory() {
    for (streams, per_stream, bytes) in [(40_000, 1, 100), (10_000, 20, 100), (60, 50, 65_000)] {
        let (before, mut slot_data) = (resident_bytes(), SlotData::default());
        for number in 0..streams * per_stream {
            let channel = Channel::parse(&format!("chat:{}", number % streams)).expect("a name");
            let stamp =
                Stamp { epoch: Epoch { term: 1, owner: Incarnation(1) }, index: number + 1 };
            let operation = OperationId { requester: Incarnation(9), number: number + 1 };
            let message = Message { data: vec![b'x'; bytes].into(), ..Message::default() };
            let new = NewPublication::new(channel, OPTIONS, operation, message.into());
            let change = slot_data.next_publication(new, stamp);
            slot_data.apply(&change, ChangeSource::Proposal(&EventFilter::default()), Millis(1));
        }
        let (accounted, resident) = (slot_data.bytes(), resident_bytes() - before);
        let ratio = accounted.max(resident) as f64 / accounted.min(resident) as f64;
        assert!(
            ratio < 1.25,
            "{streams} streams of {per_stream} × {bytes} bytes: {accounted} bytes accounted, {resident} resident"
        );
        // Leak it. Otherwise the next case would reuse the memory that this one frees.
        std::mem::forget(slot_data);
    }
}
