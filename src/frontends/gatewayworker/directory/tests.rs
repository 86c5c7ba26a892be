//! Golden responses, and property tests against a model that only keeps a list of clients.
use std::collections::BTreeMap;
use std::slice::from_ref;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::frame::{Frame, php_frame};
use crate::json_arrays::JsonName;
use crate::request::PhpRequest;

/// Executes a frame, and returns the response.
fn execute(directory: &mut Directory, command: u8, client: u32, ext: &str) -> String {
    let frame = php_frame(command, client, 1, ext.as_bytes(), b"");
    let frame = Frame::parse(&frame).expect("a frame");
    match PhpRequest::parse(&frame).expect("a request") {
        PhpRequest::Change(client, change) => {
            directory.change(client, change).expect("allowed");
            String::new()
        }
        PhpRequest::Ungroup(group) => {
            directory.ungroup(group);
            String::new()
        }
        PhpRequest::Query(query) => String::from_utf8(directory.respond(&query)).expect("text"),
        other => panic!("{other:?}"),
    }
}

/// Clients 1 and 2 have users and are in group 12. Client 3 has no user.
fn three_clients() -> Directory {
    let mut directory = Directory::default();
    for client in 1..=3 {
        directory.add(client);
    }
    for (command, client, ext) in [
        (12, 1, "ann"),
        (12, 2, "5"),
        (20, 1, "12"),
        (20, 2, "12"),
        (20, 2, "b"),
        (204, 2, r#"a:1:{s:1:"n";i:1;}"#),
    ] {
        execute(&mut directory, command, client, ext);
    }
    directory
}

#[test]
fn golden_responses() {
    let mut directory = three_clients();
    let session = r#"s:18:"a:1:{s:1:"n";i:1;}";"#;
    let all = format!(r#"a:3:{{i:1;s:0:"";i:2;{session}i:3;s:0:"";}}"#);
    let of_group = format!(r#"a:2:{{i:1;s:0:"";i:2;{session}}}"#);
    for (command, client, ext, response) in [
        (10, 0, "", &*all),
        (11, 3, "", "i:1;"),
        (11, 4, "", "i:0;"),
        (15, 0, "ann", "a:1:{i:0;i:1;}"),
        (15, 0, "eve", "a:0:{}"),
        (16, 0, r#"[5,"eve"]"#, r#"a:2:{i:5;a:1:{i:0;i:2;}s:3:"eve";a:0:{}}"#),
        (23, 0, "12", &*of_group),
        (23, 0, "none", "a:0:{}"),
        (24, 0, "12", "i:2;"),
        (24, 0, "none", "i:0;"),
        (24, 0, "", "i:3;"),
        (28, 0, r#"["12","c"]"#, r#"a:2:{i:12;i:2;s:1:"c";i:0;}"#),
        (203, 2, "", r#"a:1:{s:1:"n";i:1;}"#),
        (203, 1, "", "a:0:{}"),
        (203, 4, "", "N;"),
        (
            25,
            0,
            r#"{"fields":["uid","groups"],"where":{"connection_id":{"2":2},"groups":["b"]}}"#,
            r#"a:1:{i:2;a:2:{s:3:"uid";s:1:"5";s:6:"groups";a:2:{i:12;s:2:"12";s:1:"b";s:1:"b";}}}"#,
        ),
        (
            25,
            0,
            r#"{"fields":["session"],"where":{"uid":["ann"]}}"#,
            r#"a:1:{i:1;a:1:{s:7:"session";s:0:"";}}"#,
        ),
        (25, 0, r#"{"fields":["uid"],"where":{"connection_id":[]}}"#, "a:0:{}"),
    ] {
        assert_eq!(
            execute(&mut directory, command, client, ext),
            response,
            "command {command}, {ext}"
        );
    }
    execute(&mut directory, 21, 2, "b");
    assert_eq!(execute(&mut directory, 26, 0, ""), "a:1:{i:0;i:12;}");
    execute(&mut directory, 27, 0, "12");
    assert_eq!(execute(&mut directory, 26, 0, ""), "a:0:{}");
}

#[test]
fn clients_with_a_missing_field_come_last() {
    let mut directory = three_clients();
    execute(&mut directory, 13, 1, "ann");
    let uids = execute(&mut directory, 25, 0, r#"{"fields":["uid"],"where":[]}"#);
    let expected =
        r#"a:3:{i:2;a:1:{s:3:"uid";s:1:"5";}i:1;a:1:{s:3:"uid";N;}i:3;a:1:{s:3:"uid";N;}}"#;
    assert_eq!(uids, expected);
}

#[test]
fn a_session_update_is_stored_or_merged() {
    let mut directory = three_clients();
    execute(&mut directory, 9, 1, r#"a:1:{s:1:"x";i:1;}"#);
    execute(&mut directory, 9, 1, r#"a:1:{s:1:"y";i:2;}"#);
    assert_eq!(directory.session(1), br#"a:2:{s:1:"x";i:1;s:1:"y";i:2;}"#);
    let refused = directory.change(1, ClientChange::UpdateSession(b"noise"));
    assert!(matches!(refused, Err(ChangeError::InvalidSession(_))), "{refused:?}");
    assert_eq!(directory.remove(1).map(|session| session.len()), Some(30));
}

#[test]
fn limits_are_enforced() {
    let mut directory = three_clients();
    let long = vec![b'x'; NAME_BYTES_MAX + 1];
    for (change, error) in [
        (ClientChange::BindUser(b""), ChangeError::EmptyName),
        (ClientChange::Join(b"0"), ChangeError::EmptyName),
        (ClientChange::Join(&long), ChangeError::NameTooLong(long.len())),
        (
            ClientChange::SetSession(&vec![b'x'; SESSION_BYTES_MAX + 1]),
            ChangeError::SessionTooLarge(SESSION_BYTES_MAX + 1),
        ),
    ] {
        assert_eq!(directory.change(1, change), Err(error));
    }
    for group in 0..GROUPS_MAX {
        assert_eq!(directory.change(3, ClientChange::Join(format!("g{group}").as_bytes())), Ok(()));
    }
    assert_eq!(
        directory.change(3, ClientChange::Join(b"one more")),
        Err(ChangeError::TooManyGroups)
    );
    assert_eq!(directory.change(3, ClientChange::Join(b"g0")), Ok(()), "it is already a member");
}

/// A step of the model.
#[derive(Debug, Clone)]
enum Step {
    Add(u32),
    Remove(u32),
    Bind(u32, u8),
    Unbind(u32),
    Join(u32, u8),
    Leave(u32, u8),
    Ungroup(u8),
}

fn step() -> impl Strategy<Value = Step> {
    let (client, name) = (0..6_u32, 1..5_u8);
    prop_oneof![
        client.clone().prop_map(Step::Add),
        client.clone().prop_map(Step::Remove),
        (client.clone(), name.clone()).prop_map(|(client, name)| Step::Bind(client, name)),
        client.clone().prop_map(Step::Unbind),
        (client.clone(), name.clone()).prop_map(|(client, name)| Step::Join(client, name)),
        (client, name.clone()).prop_map(|(client, name)| Step::Leave(client, name)),
        name.prop_map(Step::Ungroup),
    ]
}

/// The user and the groups of a client.
type ModelClient = (Option<u8>, BTreeSet<u8>);
type Model = BTreeMap<u32, ModelClient>;

fn apply(directory: &mut Directory, model: &mut Model, step: &Step) {
    let (client, change) = match step {
        Step::Add(client) => {
            if !directory.contains(*client) {
                directory.add(*client);
                model.insert(*client, Default::default());
            }
            return;
        }
        Step::Remove(client) => {
            assert_eq!(directory.remove(*client).is_some(), model.remove(client).is_some());
            return;
        }
        Step::Ungroup(group) => {
            directory.ungroup(&[*group]);
            for (_, groups) in model.values_mut() {
                groups.remove(group);
            }
            return;
        }
        Step::Bind(client, name) => (client, ClientChange::BindUser(from_ref(name))),
        Step::Unbind(client) => (client, ClientChange::UnbindUser),
        Step::Join(client, name) => (client, ClientChange::Join(from_ref(name))),
        Step::Leave(client, name) => (client, ClientChange::Leave(from_ref(name))),
    };
    directory.change(*client, change).expect("allowed");
    if let Some((user, groups)) = model.get_mut(client) {
        match change {
            ClientChange::BindUser(name) => *user = Some(name[0]),
            ClientChange::UnbindUser => *user = None,
            ClientChange::Join(name) => _ = groups.insert(name[0]),
            ClientChange::Leave(name) => _ = groups.remove(&name[0]),
            other => panic!("{other:?}"),
        }
    }
}

/// Applies member changes, and asserts that none is redundant.
fn apply_changes(mirror: &mut [BTreeSet<(u8, u32)>; 2], changes: [Vec<MemberChange>; 2]) {
    for (mirror, changes) in mirror.iter_mut().zip(changes) {
        for MemberChange { client, name, added } in changes {
            let member = (name[0], client);
            assert!(
                if added { mirror.insert(member) } else { mirror.remove(&member) },
                "{member:?}"
            );
        }
    }
}

proptest! {
    #[test]
    fn messages_reach_exactly_the_members(steps in vec(step(), 0..60), except in 0..6_u32) {
        let (mut directory, mut model) = (Directory::default(), Model::new());
        directory.track_members();
        let mut mirror = [BTreeSet::new(), BTreeSet::new()];
        for step in &steps {
            apply(&mut directory, &mut model, step);
            apply_changes(&mut mirror, directory.take_member_changes());
        }
        let users = model.iter().filter_map(|(client, (user, _))| Some(((*user)?, *client)));
        let groups = model.iter().flat_map(|(client, (_, groups))| groups.iter().map(|it| (*it, *client)));
        prop_assert_eq!(mirror, [users.collect(), groups.collect()]);
        for name in 1..5_u8 {
            let named = || vec![JsonName(char::from(name).to_string())];
            let matching = |matching: fn(&ModelClient, u8) -> bool| {
                model.iter().filter(|(_, it)| matching(it, name)).map(|(client, _)| *client).collect::<Vec<_>>()
            };
            let users = directory.recipients(&Recipients::Users(named()));
            prop_assert_eq!(users.to_vec(), matching(|(user, _), name| *user == Some(name)));
            let recipients = Recipients::Groups { groups: named(), except: vec![except] };
            let members: Vec<_> = matching(|(_, groups), name| groups.contains(&name));
            let others = members.iter().copied().filter(|client| *client != except);
            prop_assert_eq!(directory.recipients(&recipients).to_vec(), others.collect::<Vec<_>>());
        }
        for index in [&directory.users, &directory.groups] {
            prop_assert!(index.names().all(|name| index.count(name) > 0));
        }
        for client in 0..6 {
            directory.remove(client);
        }
        let remaining = directory.users.names().len() + directory.groups.names().len();
        prop_assert_eq!(remaining, 0, "no index entry leaks");
    }
}

#[test]
fn many_names_are_split_into_chunks() {
    let names: BTreeSet<Bytes> = (0..3_000).map(|name| format!("{name:01000}").into()).collect();
    let pieces = PhpResponse::Names(names.clone()).into_chunks();
    assert!(pieces.len() > 5 && pieces.iter().all(|piece| piece.bytes() < 1 << 20));
    let mut all = PhpResponse::Names(BTreeSet::new());
    for piece in pieces {
        all.merge(piece);
    }
    assert_eq!(all, PhpResponse::Names(names));
}
