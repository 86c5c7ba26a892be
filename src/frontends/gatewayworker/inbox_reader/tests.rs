//! The two copies of each message arrive in any order.
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use orbweb_protocol::ids::StreamEpoch;
use orbweb_protocol::peer::Replay;

fn at(offset: usize) -> Position {
    Position { epoch: StreamEpoch::NONE, offset: offset as u64 }
}

fn stored(digit: u8) -> Message {
    let tags = [("from".to_owned(), "gatewayworker".to_owned())].into();
    Message { data: vec![digit].into(), tags, ..Message::default() }
}

fn unstarted_reader() -> InboxReader {
    let inbox = Channel::inbox("ann").expect("a name");
    InboxReader::new("ann".into(), inbox, Framing::None, true, Instant::now())
}

fn reader() -> InboxReader {
    let mut reader = unstarted_reader();
    reader.start_at(Start::Unread { is_stale: false });
    reader
}

impl InboxReader {
    fn direct(&mut self, digit: u8) {
        self.handle_direct(vec![digit].into(), Some(&[digit]));
    }

    /// Answers the next request like an owner with this inbox, whose pages have two messages.
    fn answer(&mut self, inbox: &[u8]) {
        let after = self.position.map_or(0, |position| position.offset);
        let position = at(inbox.len());
        self.take_needs_subscription();
        if matches!(self.progress, Progress::Subscribing(_)) {
            let replay = (after < position.offset).then_some(Replay { after, is_complete: false });
            let subscribed =
                Subscribed { position: Some(position), replay, ..Subscribed::default() };
            self.record_request(ReaderRequest::Subscribe, 1);
            self.handle_reply(1, &Reply::Subscribed(subscribed));
        } else if self.next_page().is_some() {
            let all = (1..).zip(inbox).map(|(offset, digit)| Publication {
                epoch: position.epoch,
                offset,
                message: Arc::new(stored(*digit)),
            });
            let publications = all.skip(after as usize).take(2).collect();
            self.record_request(ReaderRequest::Page, 2);
            self.handle_reply(2, &Reply::Read(Response::History { publications, position }.into()));
        }
    }

    /// The offset that a pong would confirm now.
    fn confirmed(&mut self) -> usize {
        self.receipt.record_ping();
        self.receipt.record_pong();
        self.receipt.unreported().map_or(0, |position| position.offset as usize)
    }

    fn wait_out_the_hold(&mut self) {
        for _ in 0..2 {
            self.poll(Instant::now() + CATCH_UP_TIME);
        }
    }
}

/// Runs the steps, and then the rest. The first `missed` messages have no direct copy.
fn interleave(reader: &mut InboxReader, sent: &[u8], missed: usize, steps: &[u8]) {
    let (mut direct, mut committed) = (missed, 0);
    for step in steps.iter().copied().chain((0..3).cycle().take(6 * sent.len() + 6)) {
        match step {
            0 if direct < sent.len() => {
                reader.direct(sent[direct]);
                direct += 1;
            }
            1 | 3 if committed < sent.len() => {
                reader.handle_delivery(
                    Some(&stored(sent[committed])),
                    at(committed + 1),
                    step == 1,
                );
                committed += 1;
            }
            _ => reader.answer(&sent[..committed]),
        }
        assert!(reader.confirmed() <= reader.output.len(), "the receipt is ahead of the client");
    }
}

proptest! {
    #[test]
    fn a_new_client_gets_each_message_once_and_in_order(sent in vec(b'0'..b'4', 0..12), missed in 0..8_usize, steps in vec(0..4_u8, 0..40)) {
        let mut reader = reader();
        interleave(&mut reader, &sent, missed, &steps);
        prop_assert_eq!(reader.confirmed(), sent.len());
        reader.wait_out_the_hold();
        prop_assert_eq!(reader.output.concat(), sent);
    }

    #[test]
    fn later_it_confirms_only_the_direct_copies_that_it_got(sent in vec(b'0'..b'4', 0..12), steps in vec(0..4_u8, 0..40)) {
        let mut reader = reader();
        reader.answer(&[]);
        reader.wait_out_the_hold();
        interleave(&mut reader, &sent, 0, &steps);
        prop_assert_eq!((reader.confirmed(), reader.output.concat()), (sent.len(), sent));
    }
}

#[test]
fn other_output_keeps_its_place_behind_the_waiting_messages() {
    let mut reader = reader();
    reader.handle_direct("a".into(), None);
    reader.direct(b'2');
    reader.handle_direct("b".into(), None);
    for _ in 0..2 {
        reader.answer(b"1");
    }
    assert_eq!(reader.output.concat(), b"1a");

    reader.handle_delivery(Some(&stored(b'2')), at(2), true);
    assert_eq!(reader.output.concat(), b"1a2b");
}

#[test]
fn if_messages_do_not_wait_a_gap_comes_in_order_or_not_at_all() {
    for (overtakes, expected) in [(false, "123"), (true, "3")] {
        let mut reader = InboxReader { messages_wait: false, ..unstarted_reader() };
        reader.start_at(Start::Gap { position: at(0), seen: Vec::new() });
        reader.direct(b'3');
        if overtakes {
            reader.wait_out_the_hold();
        }

        for _ in 0..3 {
            reader.answer(b"123");
        }
        assert_eq!(reader.output.concat(), expected.as_bytes());
    }
}

#[test]
fn without_an_owner_the_client_is_served_and_gets_the_waiting_messages_later() {
    let mut reader = reader();
    reader.direct(b'2');
    reader.wait_out_the_hold();
    assert_eq!(reader.output.concat(), b"2");

    for _ in 0..2 {
        reader.answer(b"12");
    }
    assert_eq!((reader.output.concat(), reader.confirmed()), (b"21".to_vec(), 2));
}

#[test]
fn a_stored_copy_replaces_a_direct_copy_that_never_comes() {
    let mut reader = reader();
    reader.answer(&[]);
    reader.wait_out_the_hold();
    reader.handle_delivery(Some(&stored(b'1')), at(1), true);
    reader.poll(Instant::now());
    assert_eq!((reader.output.len(), reader.confirmed(), reader.is_idle()), (0, 0, false));

    reader.wait_out_the_hold();
    assert_eq!((reader.output.concat(), reader.confirmed()), (b"1".to_vec(), 1));
}

#[test]
fn an_unreadable_inbox_delays_a_login_only_briefly() {
    let mut reader = reader();
    reader.handle_direct("a".into(), None);
    reader.direct(b'1');
    for (time, output) in [(LOGIN_HOLD_TIME, "a"), (HOLD_TIME, "a1")] {
        reader.poll(reader.bound_at + time);
        assert_eq!(reader.output.concat(), output.as_bytes());
    }
}

#[test]
fn a_gap_keeps_its_order_through_a_slow_failover() {
    let mut reader = unstarted_reader();
    reader.direct(b'2');
    reader.start_at(Start::Gap { position: at(0), seen: Vec::new() });
    reader.poll(reader.bound_at + CATCH_UP_TIME / 2);
    for _ in 0..2 {
        reader.answer(b"12");
    }
    assert_eq!(reader.output.concat(), b"12");
}

#[test]
fn a_client_that_starts_now_gets_no_message_from_before_its_login() {
    let mut reader = unstarted_reader();
    reader.answer(&[]);
    reader.start_at(Start::Now);
    reader.direct(b'2');
    for (offset, digit) in [(1, b'1'), (2, b'2')] {
        reader.handle_delivery(Some(&stored(digit)), at(offset), true);
    }
    reader.poll(Instant::now());
    reader.wait_out_the_hold();
    assert_eq!((reader.output.concat(), reader.confirmed()), (b"2".to_vec(), 2));
}

#[test]
fn a_pong_confirms_a_message_whose_position_comes_later() {
    let mut reader = reader();
    reader.answer(&[]);
    reader.wait_out_the_hold();
    reader.direct(b'1');
    assert_eq!(reader.confirmed(), 0);
    reader.handle_delivery(Some(&stored(b'1')), at(1), true);
    reader.direct(b'2');
    reader.handle_delivery(Some(&stored(b'2')), at(2), true);
    assert_eq!(reader.receipt.confirmed(), Some(at(1)));
}

proptest! {
    #[test]
    fn a_successor_gets_exactly_what_a_drained_client_did_not(got in vec(any::<bool>(), 6), read in 0..=6_usize) {
        let inbox = b"123456";
        let with = |has: bool| inbox.iter().zip(&got).filter(move |(_, it)| **it == has).map(|(digit, _)| *digit);
        let mut drained = reader();
        drained.answer(&[]);
        drained.wait_out_the_hold();
        for digit in with(true) {
            drained.direct(digit);
        }
        for (offset, digit) in (1..).zip(&inbox[..read]) {
            drained.handle_delivery(Some(&stored(*digit)), at(offset), true);
        }

        let received = drained.received(true);
        let mut successor = unstarted_reader();
        successor.answer(inbox);
        successor.start_at(Start::Gap { position: received.position.expect("it has read"), seen: received.seen() });
        for _ in inbox {
            successor.answer(inbox);
        }
        prop_assert_eq!(successor.output.concat(), Vec::from_iter(with(false)));
    }
}
