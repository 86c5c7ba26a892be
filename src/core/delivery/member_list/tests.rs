//! Tests that a client that reads a member list once, and then applies its events, has the same list.
use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;

fn client(id: u128, info: u8) -> ClientInfo {
    let (conn_info, chan_info) = (Bytes::from(info.to_string()), Bytes::new());
    ClientInfo { user: "ann".into(), client: ClientId(id), conn_info, chan_info }
}

/// The events of one tick: the client, and whether it has joined.
fn events(list: &mut MemberList, subscribers: usize, now: u64) -> Vec<(ClientInfo, bool)> {
    let events = std::iter::from_fn(|| list.next_event(subscribers, Millis(now)));
    events
        .map(|event| match event {
            DeliveryBody::Join(info) => (info, true),
            DeliveryBody::Leave(info) => (info, false),
            other => panic!("not a member event: {other:?}"),
        })
        .collect()
}

#[test]
fn members_from_before_the_first_subscription_do_not_join() {
    let mut list = MemberList::default();
    list.record(client(1, 0), true, Millis(1));
    list.record(client(9, 0), false, Millis(1));
    list.sync(&[client(2, 0)], None, Millis(2));
    let expected = [(client(1, 0), true), (client(9, 0), false), (client(1, 0), false)];
    assert_eq!(events(&mut list, 1, 2), expected);
    list.sync(&[client(2, 0), client(3, 0)], None, Millis(3));
    assert_eq!(events(&mut list, 1, 3), [(client(3, 0), true)]);
}

#[test]
fn a_queued_leave_does_not_remove_a_member_of_the_first_response() {
    let mut list = MemberList::default();
    list.record(client(1, 0), false, Millis(1));
    list.sync(&[client(1, 0)], None, Millis(2));
    assert_eq!(events(&mut list, 1, 2), [(client(1, 0), false), (client(1, 0), true)]);
}

#[test]
fn a_client_with_new_info_leaves_and_joins() {
    let mut list = MemberList::default();
    list.sync(&[client(1, 0)], None, Millis(1));
    for info in [0, 1, 1] {
        list.record(client(1, info), true, Millis(2));
    }
    assert_eq!(events(&mut list, 1, 2), [(client(1, 0), false), (client(1, 1), true)]);
}

#[test]
fn an_overtaken_response_undoes_no_later_event() {
    let mut list = MemberList::default();
    list.sync(&[client(1, 0), client(2, 0)], None, Millis(1));
    list.record(client(1, 0), false, Millis(20));
    list.record(client(3, 0), true, Millis(20));
    assert_eq!(events(&mut list, 1, 20).len(), 2);
    list.sync(&[client(1, 0)], Some(Millis(10)), Millis(30));
    assert_eq!(events(&mut list, 1, 30), [(client(2, 0), false)]);
    assert_eq!(list.clients().collect::<Vec<_>>(), [&client(3, 0)]);
}

#[test]
fn a_full_list_is_replaced_in_bounded_steps() {
    let full = |first: usize| -> Vec<_> {
        (first..first + PRESENCE_CLIENTS_MAX).map(|id| client(id as u128, 0)).collect()
    };
    for (subscribers, per_tick) in [(1, EVENTS_PER_TICK), (100_000, 5)] {
        let mut list = MemberList::default();
        list.sync(&full(0), None, Millis(0));
        list.sync(&full(PRESENCE_CLIENTS_MAX), None, Millis(0));
        for tick in 1..=2 * PRESENCE_CLIENTS_MAX / per_tick {
            assert_eq!(events(&mut list, subscribers, tick as u64 * TICK_MS).len(), per_tick);
        }
        assert!(!list.has_events());
    }
}

#[derive(Debug, Clone)]
enum Step {
    Event { id: u128, info: u8, joined: bool },
    Response { members: BTreeMap<u128, u8>, is_overtaken: bool, is_read: bool },
    Tick,
}

fn step() -> impl Strategy<Value = Step> {
    let members = proptest::collection::btree_map(0..6_u128, 0..2_u8, 0..6);
    prop_oneof![
        (0..6_u128, 0..2_u8, any::<bool>()).prop_map(|(id, info, joined)| Step::Event {
            id,
            info,
            joined
        }),
        (members, any::<bool>(), any::<bool>()).prop_map(|(members, is_overtaken, is_read)| {
            Step::Response { members, is_overtaken, is_read }
        }),
        Just(Step::Tick),
    ]
}

proptest! {
    #[test]
    fn a_page_that_has_read_the_list_at_any_time_ends_with_it(steps in proptest::collection::vec(step(), 0..40)) {
        let (mut list, mut now) = (MemberList::default(), 100);
        let mut page: Option<BTreeMap<ClientId, ClientInfo>> = None;
        let snapshot = |list: &MemberList| list.clients().map(|it| (it.client, it.clone())).collect();
        for step in steps.into_iter().chain(std::iter::repeat_n(Step::Tick, 500)) {
            match step {
                Step::Event { id, info, joined } => list.record(client(id, info), joined, Millis(now)),
                Step::Response { members, is_overtaken, is_read } => {
                    let present: Vec<_> = members.into_iter().map(|(id, info)| client(id, info)).collect();
                    list.sync(&present, is_overtaken.then_some(Millis(now - TICK_MS)), Millis(now));
                    page = if is_read { Some(snapshot(&list)) } else { page };
                }
                Step::Tick => now += TICK_MS,
            }
            // With so many subscribers, one event is delivered per tick.
            for (info, joined) in events(&mut list, PUSHES_PER_TICK, now) {
                if let Some(page) = &mut page {
                    if joined { page.insert(info.client, info) } else { page.remove(&info.client) };
                }
            }
        }
        prop_assert!(page.is_none_or(|page| page == snapshot(&list)));
        prop_assert_eq!(list.digest(), list.clients().map(ClientInfo::digest).fold(0, u64::wrapping_add));
        prop_assert_eq!(list.bytes, list.clients().map(entry_bytes).sum::<usize>());
    }
}
