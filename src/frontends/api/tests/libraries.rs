//! Compatibility tests: requests as Centrifugo's backend libraries send them, and the responses that they expect.
use super::*;
use orbweb_protocol::payload::NESTING_MAX;
use orbweb_protocol::peer::ControlCommand;

/// A library's verbatim request, and the expected response.
struct Golden {
    library: &'static str,
    path: &'static str,
    key: Header,
    body: &'static str,
    response: &'static str,
}

#[derive(Clone, Copy, Debug)]
struct Header {
    name: &'static str,
    value: &'static str,
}

const API_KEY_HEADER: Header = Header { name: "x-api-key", value: KEY };
const AUTHORIZATION: Header = Header { name: "authorization", value: "apikey 0123456789abcdef" };
const PUBLISHED: &str =
    r#"{"result":{"offset":8,"epoch":"3.5.00000000000000000000000000000007","copies":2}}"#;
const CHANGED: &str = r#"{"result":{"copies":2}}"#;
const STATS: &str = r#"{"result":{"num_clients":3,"num_users":2}}"#;

const GOLDEN: [Golden; 17] = [
    Golden {
        library: "phpcent 6 subscribes",
        path: "/api/subscribe",
        key: API_KEY_HEADER,
        body: r#"{"channel":"chat:a","user":"alice","client":""}"#,
        response: CHANGED,
    },
    Golden {
        library: "phpcent 6 unsubscribes",
        path: "/api/unsubscribe",
        key: API_KEY_HEADER,
        body: r#"{"channel":"chat:a","user":"alice","client":""}"#,
        response: CHANGED,
    },
    Golden {
        library: "phpcent 6 publishes an empty array",
        path: "/api/publish",
        key: API_KEY_HEADER,
        body: r#"{"channel":"plain","data":[],"skip_history":false}"#,
        response: r#"{"result":{}}"#,
    },
    Golden {
        library: "a PHP script sends all fields, even empty ones",
        path: "/api/publish",
        key: API_KEY_HEADER,
        body: r#"{"channel":"chat:a","data":{"t":1},"tags":[],"idempotency_key":"","b64data":"","delta":false,"version":0,"version_epoch":""}"#,
        response: PUBLISHED,
    },
    Golden {
        library: "phpcent 6 reads a history",
        path: "/api/history",
        key: API_KEY_HEADER,
        body: r#"{"channel":"chat:a","limit":0,"reverse":false}"#,
        response: r#"{"result":{"publications":[],"offset":8,"epoch":"3.5.00000000000000000000000000000007"}}"#,
    },
    Golden {
        library: "phpcent 5 publishes",
        path: "/api",
        key: AUTHORIZATION,
        body: r#"{"method":"publish","params":{"channel":"chat:a","data":{"t":1},"skip_history":false}}"#,
        response: PUBLISHED,
    },
    Golden {
        library: "phpcent 5 sends an empty array as parameters",
        path: "/api",
        key: AUTHORIZATION,
        body: r#"{"method":"info","params":[]}"#,
        response: r#"{"result":{"nodes":[{"uid":"00000000000000000000000000000007","name":"n1","version":"0.1.0","num_clients":4,"num_users":2,"num_subs":5,"uptime":60}]}}"#,
    },
    Golden {
        library: "gocent 3 publishes",
        path: "/api",
        key: AUTHORIZATION,
        body: "{\"method\":\"publish\",\"params\":{\"channel\":\"chat:a\",\"data\":{\"t\":1}}}\n",
        response: PUBLISHED,
    },
    Golden {
        library: "gocent 3 subscribes with options of Centrifugo 3, which later ones ignore",
        path: "/api",
        key: AUTHORIZATION,
        body: "{\"method\":\"subscribe\",\"params\":{\"channel\":\"chat:a\",\"user\":\"alice\",\"presence\":true,\"recover\":true}}\n",
        response: CHANGED,
    },
    Golden {
        library: "gocent 3 sends a pipe",
        path: "/api",
        key: AUTHORIZATION,
        body: "{\"method\":\"presence_stats\",\"params\":{\"channel\":\"chat:a\"}}\n{\"method\":\"disconnect\",\"params\":{\"user\":\"a\",\"Disconnect\":null,\"ClientWhitelist\":null}}\n{\"method\":\"publish\",\"params\":{\"channel\":\"nope:a\",\"data\":1}}\n",
        response: concat!(
            r#"{"result":{"num_clients":3,"num_users":2}}"#,
            "\n",
            r#"{"result":{"connections":1}}"#,
            "\n",
            r#"{"error":{"code":102,"message":"unknown channel: the namespace of `nope:a` is not configured"}}"#,
        ),
    },
    Golden {
        library: "cent 4 subscribes",
        path: "/api",
        key: AUTHORIZATION,
        body: r#"{"method": "subscribe", "params": {"user": "alice", "channel": "chat:a"}}"#,
        response: CHANGED,
    },
    Golden {
        library: "cent 5 sends a batch",
        path: "/api/batch",
        key: API_KEY_HEADER,
        body: r#"{"commands": [{"publish": {"channel": "plain", "data": null}}], "parallel": false}"#,
        response: r#"{"replies":[{"publish":{}}]}"#,
    },
    Golden {
        library: "cent.js 6 sends a pipeline",
        path: "/api",
        key: API_KEY_HEADER,
        body: "{\"method\":\"presence_stats\",\"params\":{\"channel\":\"chat:a\"}}\n{\"method\":\"presence_stats\",\"params\":{\"channel\":\"chat:a\"}}",
        response: concat!(
            r#"{"result":{"num_clients":3,"num_users":2}}"#,
            "\n",
            r#"{"result":{"num_clients":3,"num_users":2}}"#,
        ),
    },
    Golden {
        library: "rubycent 2 publishes",
        path: "/api",
        key: AUTHORIZATION,
        body: r#"{"method":"publish","params":{"channel":"chat:a","data":"hello"}}"#,
        response: PUBLISHED,
    },
    Golden {
        library: "Laravel's broadcaster ends lines with CRLF",
        path: "/api",
        key: AUTHORIZATION,
        body: "{\"method\":\"presence_stats\",\"params\":{\"channel\":\"chat:a\"}}\r\n",
        response: STATS,
    },
    Golden {
        library: "Centrifugo.AspNetCore capitalizes field names",
        path: "/api",
        key: AUTHORIZATION,
        body: r#"{"Method":"Publish","Params":{"Channel":"chat:a","Data":{"Text":"hi"}}}"#,
        response: PUBLISHED,
    },
    Golden {
        library: "a script numbers its commands and passes the key in the URL",
        path: "/api?api_key=0123456789abcdef",
        key: Header { name: "x-api-key", value: "" },
        body: r#"{"id":7,"method":"presence_stats","params":{"channel":"chat:a"}}"#,
        response: r#"{"id":7,"result":{"num_clients":3,"num_users":2}}"#,
    },
];

async fn post(node: &Node, path: &str, key: Header, body: &str) -> (u16, String) {
    let request = Request::post(path).header(key.name, key.value).body(body.to_owned().into());
    let (status, headers, text) = node.send(request.expect("a request")).await;
    // Symfony's bundle compares the whole header.
    assert_eq!(headers[header::CONTENT_TYPE], "application/json");
    (status.as_u16(), text)
}

#[tokio::test(start_paused = true)]
async fn libraries_get_the_responses_that_they_expect() {
    let node = node();
    for Golden { library, path, key, body, response } in GOLDEN {
        let actual = post(&node, path, key, body).await;
        assert_eq!((actual.0, actual.1.as_str()), (200, response), "{library}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_payload_is_published_as_it_is() {
    let node = node();
    for data in ["null", "\"\"", "[]", "{}", "0", "false"] {
        let body = format!(r#"{{"channel":"plain","data":{data}}}"#);
        assert_eq!(post(&node, "/api/publish", API_KEY_HEADER, &body).await.0, 200);
        assert_eq!(node.published().data, data);
    }
    node.call("session_set", json!({"user": "a", "key": "k", "value": null})).await;
}

#[tokio::test(start_paused = true)]
async fn every_optional_field_may_be_empty() {
    let node = node();
    for (method, call, optional) in [
        (
            "publish",
            json!({"channel": "chat:a", "data": 1}),
            "b64data tags skip_history idempotency_key delta version version_epoch",
        ),
        (
            "broadcast",
            json!({"channels": ["chat:a"], "data": 1}),
            "b64data tags skip_history idempotency_key delta version version_epoch",
        ),
        (
            "subscribe",
            json!({"channel": "chat:a", "user": "u"}),
            "client session expire_at info b64info data b64data recover_since override label_filter all_users",
        ),
        (
            "unsubscribe",
            json!({"channel": "chat:a", "user": "u"}),
            "client session label_filter all_users",
        ),
        ("history", json!({"channel": "chat:a"}), "limit since reverse"),
        ("session_get", json!({"user": "u"}), "key"),
        ("batch", json!({"commands": []}), "parallel"),
    ] {
        for name in optional.split(' ') {
            for empty in [json!(null), json!(false), json!(0), json!(""), json!([])] {
                let mut call = call.clone();
                call[name] = empty;
                let reply = node.call(method, call.clone()).await;
                assert!(reply.get("error").is_none(), "{method} {call}: {reply}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_position_is_the_beginning() {
    let node = node();
    node.call("history", json!({"channel": "chat:a", "limit": 1, "since": {}})).await;
    let Some((_, RequestKind::Read(Query::History(query)))) = node.take_requests().pop() else {
        panic!("no history")
    };
    assert_eq!(query.since, Some(Position { epoch: EPOCH, offset: 0 }));
}

#[tokio::test(start_paused = true)]
async fn an_unsupported_connection_filter_is_refused() {
    let node = node();
    for method in ["subscribe", "unsubscribe"] {
        for (name, value, expected) in [
            ("all_users", json!(true), "`all_users` is not supported"),
            ("label_filter", json!({"key": "k"}), "`label_filter` is not supported"),
        ] {
            let call = json!({"channel": "chat:a", "user": "u", name: value});
            let (code, message) = node.call_err(method, call).await;
            assert_eq!(code, 107);
            assert!(message.contains(expected), "{message}");
        }
    }
    assert!(node.take_requests().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_unknown_connection_id_matches_nothing() {
    let node = node();
    let (user, channel) = (json!({"user": "u"}), json!({"user": "u", "channel": "chat:a"}));
    for (method, field, mut call) in [
        ("subscribe", "client", channel.clone()),
        ("unsubscribe", "session", channel),
        ("disconnect", "client", user.clone()),
        ("refresh", "client", user),
    ] {
        call[field] = "client-of-another-server".into();
        let reply = node.call(method, call).await;
        assert!(reply.get("error").is_none(), "{method}: {reply}");
        let requests = node.take_requests();
        let [(_, RequestKind::Control(command))] = &requests[..] else {
            panic!("expected one control command: {requests:?}")
        };
        let ControlCommand::Connections { selector: selection, .. } = &**command else {
            panic!("{command:?}")
        };
        assert!(
            [selection.client, selection.session].contains(&Some(ClientId::INVALID)),
            "{selection:?}"
        );
    }
    let call = json!({"user": "u", "whitelist": ["c1"]});
    assert!(node.call("disconnect", call).await.get("error").is_none());
}

#[tokio::test(start_paused = true)]
async fn all_commands_are_parsed_before_any_is_run() {
    let node = node();
    let publish = r#"{"method":"publish","params":{"channel":"plain","data":1}}"#;
    let many = [publish; BATCH_COMMANDS_MAX + 1].join("\n");
    for (body, status, expected) in [
        (String::new(), 400, "no command"),
        ("\n".to_owned(), 400, "no command"),
        (format!("{publish}\n{{"), 400, "EOF"),
        (format!("{publish}\n[{publish}]"), 400, "an object"),
        (format!("{publish}\n7"), 400, "an object"),
        (format!("{publish}\n{{\"params\":{{}}}}"), 400, "missing field `method`"),
        (many, 413, "more than 1000 commands"),
        (" ".repeat(BODY_BYTES_MAX + 1), 413, "1048576 bytes"),
    ] {
        let (actual, text) = post(&node, "/api", API_KEY_HEADER, &body).await;
        assert!(
            actual == status && text.contains(expected),
            "{actual} {text}; expected {status} {expected}"
        );
    }
    assert!(node.take_requests().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_full_batch_of_publications_keeps_its_order() {
    let node = node();
    let numbers = 0..BATCH_COMMANDS_MAX;
    let commands = numbers.clone().map(|n| {
        json!({"method": "publish", "params": {"channel": "plain", "data": n}}).to_string()
    });
    let body = commands.collect::<Vec<_>>().join("\n");
    let (status, text) = post(&node, "/api/", API_KEY_HEADER, &body).await;
    assert_eq!((status, text.lines().count()), (200, BATCH_COMMANDS_MAX));
    let published = node.take_requests().into_iter().map(|(_, kind)| match kind {
        RequestKind::Fanout(message) => message.data.clone(),
        other => panic!("unexpected request: {other:?}"),
    });
    assert!(published.eq(numbers.map(|n| n.to_string())));
}

#[tokio::test(start_paused = true)]
async fn the_key_may_be_in_any_of_three_places() {
    let node = node();
    let body = r#"{"method":"info"}"#;
    for (path, key, status) in [
        ("/api?api_key=0123456789abcdef", Header { name: "x-other", value: "" }, 200),
        ("/api?a=b&api_key=0123456789abcde%66", Header { name: "x-api-key", value: "wrong" }, 200),
        ("/api?api_key=wrong", API_KEY_HEADER, 200),
        ("/api", Header { name: "authorization", value: "ApiKey  0123456789abcdef" }, 200),
        ("/api?api_key=wrong", Header { name: "x-other", value: "" }, 401),
        ("/api?api_key=", Header { name: "x-other", value: "" }, 401),
        ("/api?api_key", Header { name: "x-api-key", value: "wrong" }, 401),
        // Centrifugo 1: signed bodies instead of a key.
        ("/api/", Header { name: "x-api-sign", value: KEY }, 401),
    ] {
        let (actual, text) = post(&node, path, key, body).await;
        assert_eq!(actual, status, "{path} {key:?}: {text}");
        assert!(!text.contains("wrong&") && !text.contains(KEY), "{text}");
    }
    let (status, _) = node.get("/api/status?api_key=0123456789abcdef").await;
    assert_eq!(status, StatusCode::OK);
}

#[tokio::test(start_paused = true)]
async fn errors_can_be_reported_through_the_http_status() {
    let node = node();
    for (method, body, status, code) in [
        ("publish", r#"{"channel":"nope:a","data":1}"#, 404, 102),
        ("no_method", "{}", 404, 104),
        ("publish", "{}", 400, 107),
        ("publish", "{", 400, 107),
        ("presence", r#"{"channel":"plain"}"#, 400, 108),
        ("history", r#"{"channel":"chat:a","since":{"epoch":"x"}}"#, 416, 112),
        ("publish", r#"{"channel":"chat:failing","data":1}"#, 500, 100),
    ] {
        let request = Request::post(format!("/api/{method}"))
            .header("x-api-key", KEY)
            .header("x-centrifugo-error-mode", "transport");
        let (actual, _, text) = node.send(request.body(body.into()).expect("a request")).await;
        let error: Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!((actual.as_u16(), &error["code"]), (status, &json!(code)), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn payloads_that_some_client_cannot_parse_are_refused() {
    let node = node();
    let nested = |levels| "[".repeat(levels) + &"]".repeat(levels);
    let (deepest, deeper) = (nested(NESTING_MAX), nested(NESTING_MAX + 1));
    for (method, fields) in [
        ("publish", r#""channel":"plain","data""#),
        ("broadcast", r#""channels":["plain"],"data""#),
        ("session_set", r#""user":"u","key":"k","value""#),
    ] {
        let (_, reply) = node.post(method, format!("{{{fields}:{deepest}}}")).await;
        assert!(reply.get("error").is_none(), "{reply}");
        node.take_requests();
        let (_, reply) = node.post(method, format!("{{{fields}:{deeper}}}")).await;
        assert_eq!(reply["error"]["code"], 107, "{reply}");
        assert!(reply.to_string().contains("nested more than"), "{reply}");
        assert!(node.take_requests().is_empty());
    }
}
