//! Golden frames: what PHP sends for each command and query.
use super::*;
use crate::frame::php_frame;

fn json_names(names: &[&str]) -> Vec<JsonName> {
    names.iter().map(|name| JsonName((*name).to_owned())).collect()
}

#[track_caller]
fn assert_parses(command: u8, ext: &str, body: &str, expected: &PhpRequest<'_>) {
    let frame = php_frame(command, 7, 1, ext.as_bytes(), body.as_bytes());
    let frame = Frame::parse(&frame).expect("a frame");
    assert_eq!(PhpRequest::parse(&frame).as_ref(), Ok(expected), "command {command}");
}

#[test]
fn messages_for_clients() {
    let hi = PhpMessage { format: BodyFormat::Raw, body: b"hi" };
    for (command, ext, recipients) in [
        (5, "", Recipients::One(7)),
        (6, "", Recipients::All { except: vec![] }),
        (6, r#"{"exclude":{"3":3,"4":4}}"#, Recipients::All { except: vec![3, 4] }),
        (6, r#"{"connections":{"3":3}}"#, Recipients::Listed(vec![3])),
        (6, r#"{"connections":[]}"#, Recipients::Listed(vec![])),
        (14, r#"["ann",5]"#, Recipients::Users(json_names(&["ann", "5"]))),
        (
            22,
            r#"{"group":["a",1],"exclude":null}"#,
            Recipients::Groups { groups: json_names(&["a", "1"]), except: vec![] },
        ),
        (
            22,
            r#"{"group":["a"],"exclude":{"9":9}}"#,
            Recipients::Groups { groups: json_names(&["a"]), except: vec![9] },
        ),
    ] {
        assert_parses(command, ext, "hi", &PhpRequest::Send(recipients, hi));
    }
}

#[test]
fn disconnects_and_changes() {
    assert_parses(
        7,
        "",
        "bye",
        &PhpRequest::Kick(7, Some(PhpMessage { format: BodyFormat::Raw, body: b"bye" })),
    );
    assert_parses(7, "", "", &PhpRequest::Kick(7, None));
    let null = php_frame(7, 7, 0, b"", b"N;");
    let null = Frame::parse(&null).expect("a frame");
    assert_eq!(PhpRequest::parse(&null), Ok(PhpRequest::Kick(7, None)));
    assert_parses(8, "", "", &PhpRequest::Destroy(7));
    for (command, change) in [
        (9, ClientChange::UpdateSession(b"x")),
        (12, ClientChange::BindUser(b"x")),
        (13, ClientChange::UnbindUser),
        (20, ClientChange::Join(b"x")),
        (21, ClientChange::Leave(b"x")),
        (204, ClientChange::SetSession(b"x")),
    ] {
        assert_parses(command, "x", "", &PhpRequest::Change(7, change));
    }
    assert_parses(27, "x", "", &PhpRequest::Ungroup(b"x"));
}

#[test]
fn queries() {
    let select = |filter| Select {
        fields: ArrayValues(vec![SelectedField::Uid, SelectedField::Groups]),
        filter,
    };
    let filter = SelectFilter {
        groups: ArrayValues(json_names(&["g"])),
        uid: ArrayValues(json_names(&["1"])),
        clients: ArrayValues(vec![8]),
    };
    for (command, ext, query) in [
        (10, "", PhpQuery::Sessions),
        (11, "", PhpQuery::IsOnline(7)),
        (15, "ann", PhpQuery::ClientsOfUser(b"ann")),
        (16, r#"["ann",5]"#, PhpQuery::ClientsOfUsers(json_names(&["ann", "5"]))),
        (23, "g", PhpQuery::SessionsOfGroup(b"g")),
        (24, "", PhpQuery::CountOfGroup(b"")),
        (26, "", PhpQuery::Groups),
        (28, r#"["g"]"#, PhpQuery::CountsOfGroups(json_names(&["g"]))),
        (203, "", PhpQuery::Session(7)),
        (25, r#"{"fields":["uid","groups"],"where":[]}"#, PhpQuery::Select(select(None))),
        (
            25,
            r#"{"fields":["uid","groups"],"where":{"groups":["g"],"uid":[1],"connection_id":{"8":8}}}"#,
            PhpQuery::Select(select(Some(filter))),
        ),
        (
            25,
            r#"{"fields":["uid","groups"],"where":{"connection_id":[]}}"#,
            PhpQuery::Select(select(Some(SelectFilter::default()))),
        ),
    ] {
        assert_parses(command, ext, "", &PhpRequest::Query(query));
    }
}

#[test]
fn hellos() {
    let hello = |key: &str| PhpHello { worker_key: key.to_owned(), secret_key: "s".to_owned() };
    let worker = r#"{"worker_key":"Chat:0","secret_key":"s"}"#;
    assert_parses(200, "", worker, &PhpRequest::WorkerHello(hello("Chat:0")));
    assert_parses(202, "", r#"{"secret_key":"s"}"#, &PhpRequest::GatewayClientHello(hello("")));
}

#[test]
fn request_errors_say_what_is_wrong() {
    let read = |command, ext: &[u8]| {
        let frame = php_frame(command, 7, 1, ext, b"");
        let frame = Frame::parse(&frame).expect("a frame");
        PhpRequest::parse(&frame).expect_err("an invalid request")
    };
    assert_eq!(read(99, b""), RequestError::UnknownCommand(99));
    let select = read(25, b"{");
    assert!(select.expects_response() && select.to_string().contains("command 25"), "{select}");
    assert!(!read(14, b"x").expects_response());
}
