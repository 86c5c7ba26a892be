//! Golden frames: what PHP sends for each command and question.
use super::*;
use crate::gatewayworker::frame::sent;

fn named(names: &[&str]) -> Vec<Named> {
    names.iter().map(|name| Named((*name).to_owned())).collect()
}

#[track_caller]
fn means(command: u8, ext: &str, body: &str, expected: &PhpRequest<'_>) {
    let frame = sent(command, 7, 1, ext.as_bytes(), body.as_bytes());
    let frame = Frame::read(&frame).expect("a frame");
    assert_eq!(PhpRequest::read(&frame).as_ref(), Ok(expected), "command {command}");
}

#[test]
fn messages_for_clients() {
    let hi = PhpMessage { form: Form::Plain, body: b"hi" };
    for (command, ext, audience) in [
        (5, "", Recipients::One(7)),
        (6, "", Recipients::All { except: vec![] }),
        (6, r#"{"exclude":{"3":3,"4":4}}"#, Recipients::All { except: vec![3, 4] }),
        (6, r#"{"connections":{"3":3}}"#, Recipients::Listed(vec![3])),
        (6, r#"{"connections":[]}"#, Recipients::Listed(vec![])),
        (14, r#"["ann",5]"#, Recipients::Users(named(&["ann", "5"]))),
        (
            22,
            r#"{"group":["a",1],"exclude":null}"#,
            Recipients::Groups { groups: named(&["a", "1"]), except: vec![] },
        ),
        (
            22,
            r#"{"group":["a"],"exclude":{"9":9}}"#,
            Recipients::Groups { groups: named(&["a"]), except: vec![9] },
        ),
    ] {
        means(command, ext, "hi", &PhpRequest::Send(audience, hi));
    }
}

#[test]
fn ends_and_changes() {
    means(7, "", "bye", &PhpRequest::Kick(7, Some(PhpMessage { form: Form::Plain, body: b"bye" })));
    means(7, "", "", &PhpRequest::Kick(7, None));
    let null = sent(7, 7, 0, b"", b"N;");
    let null = Frame::read(&null).expect("a frame");
    assert_eq!(PhpRequest::read(&null), Ok(PhpRequest::Kick(7, None)));
    means(8, "", "", &PhpRequest::Destroy(7));
    for (command, change) in [
        (9, ClientChange::UpdateSession(b"x")),
        (12, ClientChange::BindUser(b"x")),
        (13, ClientChange::UnbindUser),
        (20, ClientChange::Join(b"x")),
        (21, ClientChange::Leave(b"x")),
        (204, ClientChange::SetSession(b"x")),
    ] {
        means(command, "x", "", &PhpRequest::Change(7, change));
    }
    means(27, "x", "", &PhpRequest::Ungroup(b"x"));
}

#[test]
fn questions() {
    let select =
        |which| Select { fields: Values(vec![SelectedField::Uid, SelectedField::Groups]), which };
    let which = Which {
        groups: Values(named(&["g"])),
        uid: Values(named(&["1"])),
        clients: Values(vec![8]),
    };
    for (command, ext, question) in [
        (10, "", PhpQuestion::Sessions),
        (11, "", PhpQuestion::IsOnline(7)),
        (15, "ann", PhpQuestion::ClientsOfUser(b"ann")),
        (16, r#"["ann",5]"#, PhpQuestion::ClientsOfUsers(named(&["ann", "5"]))),
        (23, "g", PhpQuestion::SessionsOfGroup(b"g")),
        (24, "", PhpQuestion::CountOfGroup(b"")),
        (26, "", PhpQuestion::Groups),
        (28, r#"["g"]"#, PhpQuestion::CountsOfGroups(named(&["g"]))),
        (203, "", PhpQuestion::Session(7)),
        (25, r#"{"fields":["uid","groups"],"where":[]}"#, PhpQuestion::Select(select(None))),
        (
            25,
            r#"{"fields":["uid","groups"],"where":{"groups":["g"],"uid":[1],"connection_id":{"8":8}}}"#,
            PhpQuestion::Select(select(Some(which))),
        ),
        (
            25,
            r#"{"fields":["uid","groups"],"where":{"connection_id":[]}}"#,
            PhpQuestion::Select(select(Some(Which::default()))),
        ),
    ] {
        means(command, ext, "", &PhpRequest::Question(question));
    }
}

#[test]
fn hellos() {
    let hello = |key: &str| PhpHello { worker_key: key.to_owned(), secret_key: "s".to_owned() };
    let worker = r#"{"worker_key":"Chat:0","secret_key":"s"}"#;
    means(200, "", worker, &PhpRequest::Worker(hello("Chat:0")));
    means(202, "", r#"{"secret_key":"s"}"#, &PhpRequest::Caller(hello("")));
}

#[test]
fn misfits_say_what_is_wrong() {
    let read = |command, ext: &[u8]| {
        let frame = sent(command, 7, 1, ext, b"");
        let frame = Frame::read(&frame).expect("a frame");
        PhpRequest::read(&frame).expect_err("a misfit")
    };
    assert_eq!(read(99, b""), Misfit::Unknown(99));
    let select = read(25, b"{");
    assert!(select.wants_answer() && select.to_string().contains("command 25"), "{select}");
    assert!(!read(14, b"x").wants_answer());
}
