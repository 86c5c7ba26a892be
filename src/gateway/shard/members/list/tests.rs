//! Lists of members: each user comes and leaves once, however many connections they have.
use super::*;

fn client(user: &str, id: u128) -> ClientInfo {
    let (conn_info, chan_info) = Default::default();
    ClientInfo { user: user.into(), client: ClientId(id), conn_info, chan_info }
}

/// The names of users who came, and those of users who left.
fn names(changes: &[MemberChange]) -> [Vec<&str>; 2] {
    [true, false].map(|came| {
        let wanted = changes.iter().filter(|change| change.is_here == came);
        wanted.map(|change| &*change.info.user).collect()
    })
}

#[test]
fn a_user_comes_with_the_first_client_and_leaves_with_the_last() {
    let mut list = MemberList { is_known: true, ..MemberList::default() };
    let mut noted = |id, is_here| list.note(&client("ann", id), is_here);
    assert_eq!([noted(1, true), noted(2, true), noted(2, true)], [true, false, false]);
    assert_eq!([noted(1, false), noted(1, false), noted(2, false)], [false, false, true]);
    assert!(!noted(2, false), "nobody is left");
    assert_eq!(list.bytes, 0);
}

#[test]
fn clients_that_come_and_go_while_the_list_is_on_its_way_count() {
    let mut list = MemberList { question: Some(1), ..MemberList::default() };
    assert!(!list.note(&client("cleo", 3), true), "nobody is told before the list is there");
    assert!(!list.note(&client("ann", 1), false));
    let missed = list.take(&[client("ann", 1), client("bo", 2)]);
    assert!(missed.is_empty(), "new subscribers get the whole list");
    assert_eq!(list.users.keys().map(|user| &**user).collect::<Vec<_>>(), ["bo", "cleo"]);
}

#[test]
fn a_later_list_tells_what_was_missed() {
    let mut list = MemberList::default();
    list.take(&[client("ann", 1), client("bo", 2)]);
    list.question = Some(2);
    assert!(list.note(&client("cleo", 3), true));
    let missed = list.take(&[client("bo", 4), client("dan", 5)]);
    assert_eq!(names(&missed), [vec!["dan"], vec!["ann"]], "bo has another client now");
    assert_eq!(list.clients, 3);
}
