//! Tests that each user joins and leaves a member list once, however many connections they have.
use super::*;

fn client(user: &str, id: u128) -> ClientInfo {
    let (conn_info, chan_info) = Default::default();
    ClientInfo { user: user.into(), client: ClientId(id), conn_info, chan_info }
}

#[test]
fn a_user_joins_with_the_first_client_and_leaves_with_the_last() {
    let mut list = MemberList { is_loaded: true, ..MemberList::default() };
    let mut record = |id, is_join| list.apply(&client("ann", id), is_join);
    assert_eq!([record(1, true), record(2, true), record(2, true)], [true, false, false]);
    assert_eq!([record(1, false), record(1, false), record(2, false)], [false, false, true]);
    assert!(!record(2, false), "nobody is left");
    assert_eq!(list.bytes, 0);
}

#[test]
fn the_response_includes_the_changes_before_it() {
    let mut list = MemberList::default();
    assert!(!list.apply(&client("cleo", 3), true), "no notification before the list is loaded");
    list.load(&[client("ann", 1), client("bo", 2)]);
    assert_eq!(list.users.keys().map(|user| &**user).collect::<Vec<_>>(), ["ann", "bo"]);
}
