//! Backlogs: order, room, and which frames may be dropped.
use super::*;

fn frame(len: usize) -> Bytes {
    Bytes::from(vec![b'x'; len])
}

fn next(backlog: &Backlog) -> Vec<Vec<u8>> {
    backlog.write_with(|slices| slices.iter().map(|slice| slice.to_vec()).collect())
}

#[test]
fn frames_leave_in_order_however_they_are_cut() {
    let mut backlog = Backlog::default();
    for text in ["ab", "cde", "f"] {
        backlog.try_push(Bytes::from_static(text.as_bytes()), FrameMark::KEPT).expect("room");
    }
    let mut written = Vec::new();
    while !backlog.is_empty() {
        let next = next(&backlog).concat();
        let part = &next[..next.len().min(4)];
        backlog.advance(part.len());
        written.extend_from_slice(part);
    }
    assert_eq!(written, b"abcdef");
    assert_eq!(backlog.bytes(), 0);
}

#[test]
fn it_is_bounded() {
    let mut backlog = Backlog::default();
    backlog.try_push(frame(BACKLOG_BYTES_MAX), FrameMark::KEPT).expect("room");
    assert_eq!(backlog.try_push(frame(1), FrameMark::KEPT), Err(Full));
    backlog.advance(1);
    assert_eq!(backlog.try_push(frame(1), FrameMark::KEPT), Ok(()));
}

#[test]
fn answers_have_room_of_their_own() {
    let mut backlog = Backlog::default();
    backlog.try_push_reply(frame(2 * BACKLOG_BYTES_MAX)).expect("room");
    assert_eq!(backlog.try_push(frame(BACKLOG_BYTES_MAX), FrameMark::KEPT), Ok(()));
    assert_eq!(backlog.try_push(frame(1), FrameMark::KEPT), Err(Full));
    assert_eq!(backlog.try_push_reply(frame(REPLY_BYTES_MAX)), Err(Full));
}

#[test]
fn an_answer_takes_all_its_memory_until_its_last_byte_is_written() {
    let mut backlog = Backlog::default();
    backlog.try_push_reply(frame(5_000)).expect("room");
    backlog.try_push_reply(frame(100)).expect("room");
    let before = backlog.own_bytes();
    backlog.advance(4_999);
    assert_eq!(backlog.own_bytes(), before);
    backlog.advance(2);
    assert_eq!(backlog.own_bytes(), before - 5_000);
}

#[test]
fn a_begun_frame_is_finished_before_the_last_word() {
    let mut backlog = Backlog::default();
    backlog.try_push(frame(10), FrameMark::KEPT).expect("room");
    backlog.try_push(frame(10), FrameMark::KEPT).expect("room");
    backlog.advance(4);
    backlog.cut_short(Bytes::from_static(b"end"));
    assert_eq!(backlog.bytes(), 6 + 3);
    backlog.advance(6);
    backlog.cut_short(Bytes::from_static(b"END"));
    assert_eq!(next(&backlog), [b"END"]);
}

#[test]
fn the_room_of_an_answer_is_for_what_is_published_while_it_is_read() {
    let mut backlog = Backlog::default();
    let answer = 4 * BACKLOG_BYTES_MAX;
    backlog.try_push_reply(frame(answer)).expect("room");
    backlog.advance(answer / 2);
    for _ in 0..2 {
        backlog.try_push(frame(BACKLOG_BYTES_MAX), FrameMark::KEPT).expect("room");
        backlog.advance(BACKLOG_BYTES_MAX);
    }
    assert_eq!((backlog.answer_bytes(), backlog.bytes()), (0, 2 * BACKLOG_BYTES_MAX));
    // A client that always has something to read gets no more room with each answer.
    backlog.advance(2 * BACKLOG_BYTES_MAX - 1);
    assert_eq!(backlog.try_push(frame(BACKLOG_BYTES_MAX + 1), FrameMark::KEPT), Err(Full));
}

#[test]
fn the_end_of_a_begun_answer_is_kept() {
    let parts = [b"{id", b":1}"].map(|part| Bytes::from_static(part));
    for behind in ["", "\n\n"] {
        let [beginning, end] = &parts;
        let whole = [beginning, end, behind.as_bytes()].concat();
        for written in 1..whole.len() {
            let mut backlog = Backlog::default();
            for _ in 0..2 {
                let pushed =
                    backlog.try_push_long_reply(beginning.clone(), end.clone(), behind.into());
                pushed.expect("room");
            }
            assert_eq!((backlog.answer_bytes(), backlog.own), (2 * whole.len(), 6));
            backlog.advance(written);
            backlog.cut_short(Bytes::from_static(b"end"));
            assert_eq!(next(&backlog).concat(), [&whole[written..], b"end"].concat());
            backlog.advance(backlog.bytes());
            assert_eq!((backlog.answer_bytes(), backlog.own), (0, 0));
        }
    }
}

#[test]
fn a_ping_of_one_byte_is_kept() {
    let mut backlog = Backlog::default();
    for bytes in [1, 1, 9] {
        backlog.try_push_reply(frame(bytes)).expect("room");
    }
    backlog.cut_short(Bytes::from_static(b"end"));
    assert_eq!(next(&backlog), [frame(1), Bytes::from_static(b"end")]);
}

#[test]
fn only_publications_that_may_go_are_dropped() {
    let mut backlog = Backlog::default();
    let count = BACKLOG_BYTES_MAX / 1000;
    for n in 0..count {
        let mark = if n.is_multiple_of(2) { FrameMark::OLDEST } else { FrameMark::KEPT };
        backlog.try_push(Bytes::from(vec![n as u8; 1000]), mark).expect("room");
    }
    backlog.try_push_reply(frame(5)).expect("room");
    backlog.advance(10);
    assert_eq!(backlog.try_push(frame(1000), FrameMark::OLDEST), Err(Full));
    let dropped = backlog.drop_oldest(1000);
    backlog.try_push(frame(1000), FrameMark::OLDEST).expect("room");
    let spare = BACKLOG_BYTES_MAX / SPARE_PART / 1000;
    assert!((spare..spare + 4).contains(&dropped), "{dropped}");
    // The first is partly written, so the third is the oldest that can be dropped.
    let gone = |n: usize| n.is_multiple_of(2) && n > 0 && n <= 2 * dropped;
    let left: Vec<u8> = (0..count).filter(|&n| !gone(n)).map(|n| n as u8).collect();
    let (mut seen, mut skip) = (Vec::new(), 10);
    while backlog.bytes() > 1005 {
        let next = next(&backlog);
        seen.push(next[0][0]);
        backlog.advance(1000 - std::mem::take(&mut skip));
    }
    assert_eq!(seen, left);
}

#[test]
fn the_latest_of_a_topic_replaces_the_one_before_it() {
    let mut backlog = Backlog::default();
    let marks =
        [FrameMark::latest(8), FrameMark::latest(16), FrameMark::latest(8), FrameMark::KEPT];
    for (n, mark) in marks.into_iter().enumerate() {
        backlog.drop_replaced(mark);
        backlog.try_push(Bytes::from(vec![n as u8]), mark).expect("room");
    }
    assert_eq!(next(&backlog), [[1], [2], [3]]);
    assert_eq!(backlog.drop_replaced(FrameMark::latest(16)), 1);
    assert_eq!(next(&backlog).concat(), [2, 3]);
}

#[test]
fn a_backlog_can_be_smaller() {
    let mut backlog = Backlog::new(100);
    backlog.try_push(frame(100), FrameMark::KEPT).expect("room");
    assert_eq!(backlog.try_push(frame(1), FrameMark::KEPT), Err(Full));
    backlog.try_push_reply(frame(1000)).expect("answers bring their own room");
}
