//! Tests that each user joins and leaves a member list once, however many connections they have.
use super::*;

fn client(user: &str, id: u128) -> ClientInfo {
    let (conn_info, chan_info) = Default::default();
    ClientInfo { user: user.into(), client: ClientId(id), conn_info, chan_info }
}

/// The names of the users who joined, and of those who left.
fn names(changes: &[MemberChange]) -> [Vec<&str>; 2] {
    [true, false].map(|is_join| {
        let matching = changes.iter().filter(|change| change.is_join == is_join);
        matching.map(|change| &*change.info.user).collect()
    })
}

#[test]
fn a_user_joins_with_the_first_client_and_leaves_with_the_last() {
    let mut list = MemberList { is_loaded: true, ..MemberList::default() };
    let mut record = |id, is_join| list.record_change(&client("ann", id), is_join);
    assert_eq!([record(1, true), record(2, true), record(2, true)], [true, false, false]);
    assert_eq!([record(1, false), record(1, false), record(2, false)], [false, false, true]);
    assert!(!record(2, false), "nobody is left");
    assert_eq!(list.bytes, 0);
}

#[test]
fn changes_during_a_pending_query_are_applied() {
    let mut list = MemberList { pending_query: Some(1), ..MemberList::default() };
    assert!(
        !list.record_change(&client("cleo", 3), true),
        "no notification before the list is loaded"
    );
    assert!(!list.record_change(&client("ann", 1), false));
    let missed = list.sync(&[client("ann", 1), client("bo", 2)]);
    assert!(missed.is_empty(), "new subscribers get the full list");
    assert_eq!(list.users.keys().map(|user| &**user).collect::<Vec<_>>(), ["bo", "cleo"]);
}

#[test]
fn a_later_sync_reports_missed_changes() {
    let mut list = MemberList::default();
    list.sync(&[client("ann", 1), client("bo", 2)]);
    list.pending_query = Some(2);
    assert!(list.record_change(&client("cleo", 3), true));
    let missed = list.sync(&[client("bo", 4), client("dan", 5)]);
    assert_eq!(names(&missed), [vec!["dan"], vec!["ann"]], "bo has another client now");
    assert_eq!(list.clients, 3);
}
