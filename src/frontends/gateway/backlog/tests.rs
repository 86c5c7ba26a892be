//! Tests of the backlog: order, capacity and drop policies.
use super::*;

fn frame(len: usize) -> Bytes {
    Bytes::from(vec![b'x'; len])
}

fn next_write(backlog: &Backlog) -> Vec<Vec<u8>> {
    backlog.write_with(|slices| slices.iter().map(|slice| slice.to_vec()).collect())
}

#[test]
fn frames_are_written_in_order_across_partial_writes() {
    let mut backlog = Backlog::default();
    for text in ["ab", "cde", "f"] {
        backlog.try_push(Bytes::from_static(text.as_bytes()), DropPolicy::KEEP).expect("capacity");
    }
    let mut written = Vec::new();
    while !backlog.is_empty() {
        let next = next_write(&backlog).concat();
        let part = &next[..next.len().min(4)];
        backlog.advance(part.len());
        written.extend_from_slice(part);
    }
    assert_eq!(written, b"abcdef");
    assert_eq!(backlog.bytes(), 0);
}

#[test]
fn the_backlog_is_bounded() {
    let mut backlog = Backlog::default();
    backlog.try_push(frame(BACKLOG_BYTES_MAX), DropPolicy::KEEP).expect("capacity");
    assert_eq!(backlog.try_push(frame(1), DropPolicy::KEEP), Err(Full));
    backlog.advance(1);
    assert_eq!(backlog.try_push(frame(1), DropPolicy::KEEP), Ok(()));
}

#[test]
fn replies_have_a_separate_limit() {
    let mut backlog = Backlog::default();
    backlog.try_push_reply(frame(2 * BACKLOG_BYTES_MAX)).expect("capacity");
    assert_eq!(backlog.try_push(frame(BACKLOG_BYTES_MAX), DropPolicy::KEEP), Ok(()));
    assert_eq!(backlog.try_push(frame(1), DropPolicy::KEEP), Err(Full));
    assert_eq!(backlog.try_push_reply(frame(REPLY_BYTES_MAX)), Err(Full));
}

#[test]
fn a_reply_uses_all_its_memory_until_fully_written() {
    let mut backlog = Backlog::default();
    backlog.try_push_reply(frame(5_000)).expect("capacity");
    backlog.try_push_reply(frame(100)).expect("capacity");
    let before = backlog.exclusive_bytes();
    backlog.advance(4_999);
    assert_eq!(backlog.exclusive_bytes(), before);
    backlog.advance(2);
    assert_eq!(backlog.exclusive_bytes(), before - 5_000);
}

#[test]
fn a_partially_written_frame_is_completed_before_the_final_frame() {
    let mut backlog = Backlog::default();
    backlog.try_push(frame(10), DropPolicy::KEEP).expect("capacity");
    backlog.try_push(frame(10), DropPolicy::KEEP).expect("capacity");
    backlog.advance(4);
    backlog.replace_with_final(Bytes::from_static(b"end"));
    assert_eq!(backlog.bytes(), 6 + 3);
    backlog.advance(6);
    backlog.replace_with_final(Bytes::from_static(b"END"));
    assert_eq!(next_write(&backlog), [b"END"]);
}

#[test]
fn publications_can_use_the_capacity_of_a_reply_while_it_is_read() {
    let mut backlog = Backlog::default();
    let reply_len = 4 * BACKLOG_BYTES_MAX;
    backlog.try_push_reply(frame(reply_len)).expect("capacity");
    backlog.advance(reply_len / 2);
    for _ in 0..2 {
        backlog.try_push(frame(BACKLOG_BYTES_MAX), DropPolicy::KEEP).expect("capacity");
        backlog.advance(BACKLOG_BYTES_MAX);
    }
    assert_eq!((backlog.reply_bytes(), backlog.bytes()), (0, 2 * BACKLOG_BYTES_MAX));
    // A client that never empties its backlog doesn't accumulate capacity with each reply.
    backlog.advance(2 * BACKLOG_BYTES_MAX - 1);
    assert_eq!(backlog.try_push(frame(BACKLOG_BYTES_MAX + 1), DropPolicy::KEEP), Err(Full));
}

#[test]
fn the_suffix_of_a_partially_written_reply_is_kept() {
    let parts = [b"{id", b":1}"].map(|part| Bytes::from_static(part));
    for trailer in ["", "\n\n"] {
        let [prefix, suffix] = &parts;
        let whole = [prefix, suffix, trailer.as_bytes()].concat();
        for written in 1..whole.len() {
            let mut backlog = Backlog::default();
            for _ in 0..2 {
                let pushed =
                    backlog.try_push_shared_reply(prefix.clone(), suffix.clone(), trailer.into());
                pushed.expect("capacity");
            }
            assert_eq!((backlog.reply_bytes(), backlog.exclusive), (2 * whole.len(), 6));
            backlog.advance(written);
            backlog.replace_with_final(Bytes::from_static(b"end"));
            assert_eq!(next_write(&backlog).concat(), [&whole[written..], b"end"].concat());
            backlog.advance(backlog.bytes());
            assert_eq!((backlog.reply_bytes(), backlog.exclusive), (0, 0));
        }
    }
}

#[test]
fn a_ping_of_one_byte_is_kept() {
    let mut backlog = Backlog::default();
    for bytes in [1, 1, 9] {
        backlog.try_push_reply(frame(bytes)).expect("capacity");
    }
    backlog.replace_with_final(Bytes::from_static(b"end"));
    assert_eq!(next_write(&backlog), [frame(1), Bytes::from_static(b"end")]);
}

#[test]
fn only_droppable_publications_are_dropped() {
    let mut backlog = Backlog::default();
    let count = BACKLOG_BYTES_MAX / 1000;
    for n in 0..count {
        let policy = if n.is_multiple_of(2) { DropPolicy::DROP_OLDEST } else { DropPolicy::KEEP };
        backlog.try_push(Bytes::from(vec![n as u8; 1000]), policy).expect("capacity");
    }
    backlog.try_push_reply(frame(5)).expect("capacity");
    backlog.advance(10);
    assert_eq!(backlog.try_push(frame(1000), DropPolicy::DROP_OLDEST), Err(Full));
    let dropped = backlog.drop_oldest(1000);
    backlog.try_push(frame(1000), DropPolicy::DROP_OLDEST).expect("capacity");
    let headroom = BACKLOG_BYTES_MAX / HEADROOM_DIVISOR / 1000;
    assert!((headroom..headroom + 4).contains(&dropped), "{dropped}");
    // The first frame is partially written, so the third is the oldest that can be dropped.
    let is_dropped = |n: usize| n.is_multiple_of(2) && n > 0 && n <= 2 * dropped;
    let remaining: Vec<u8> = (0..count).filter(|&n| !is_dropped(n)).map(|n| n as u8).collect();
    let (mut seen, mut skip) = (Vec::new(), 10);
    while backlog.bytes() > 1005 {
        let next = next_write(&backlog);
        seen.push(next[0][0]);
        backlog.advance(1000 - std::mem::take(&mut skip));
    }
    assert_eq!(seen, remaining);
}

#[test]
fn the_latest_publication_of_a_channel_supersedes_the_previous_one() {
    let mut backlog = Backlog::default();
    let policies = [
        DropPolicy::keep_latest(8),
        DropPolicy::keep_latest(16),
        DropPolicy::keep_latest(8),
        DropPolicy::KEEP,
    ];
    for (n, policy) in policies.into_iter().enumerate() {
        backlog.drop_superseded(policy);
        backlog.try_push(Bytes::from(vec![n as u8]), policy).expect("capacity");
    }
    assert_eq!(next_write(&backlog), [[1], [2], [3]]);
    assert_eq!(backlog.drop_superseded(DropPolicy::keep_latest(16)), 1);
    assert_eq!(next_write(&backlog).concat(), [2, 3]);
}

#[test]
fn the_limit_is_configurable() {
    let mut backlog = Backlog::new(100);
    backlog.try_push(frame(100), DropPolicy::KEEP).expect("capacity");
    assert_eq!(backlog.try_push(frame(1), DropPolicy::KEEP), Err(Full));
    backlog.try_push_reply(frame(1000)).expect("replies don't count against the limit");
}
