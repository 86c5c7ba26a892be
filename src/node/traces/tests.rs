//! Tests of spans that a collector rejects or defers.
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::thread;

use super::*;

/// Starts a collector that sends these responses, one per request. Returns its URL.
fn fake_collector<const N: usize>(responses: [(&'static str, &'static str); N]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}/v1/traces", listener.local_addr().expect("bound"));
    thread::spawn(move || {
        for (head, body) in responses {
            let (mut stream, _) = listener.accept().expect("a connection");
            let (mut reader, mut line, mut length) = (BufReader::new(&stream), String::new(), 0);
            while line != "\r\n" {
                line.clear();
                reader.read_line(&mut line).expect("a request");
                if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
                    length = value.trim().parse().expect("a number");
                }
            }
            let mut spans = vec![0; length];
            reader.read_exact(&mut spans).expect("a body");
            let spans: Value = serde_json::from_slice(&spans).expect("JSON");
            assert_eq!(spans, json!({ "spans": 1 }));
            let length = body.len();
            let head = format!("HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: {length}");
            stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).expect("a reader");
        }
    });
    url
}

/// Exports spans to such a collector. Returns the number of rejected spans, and the error.
async fn export_failure<const N: usize>(
    responses: [(&'static str, &'static str); N],
) -> Option<(Option<u64>, String)> {
    let url = fake_collector(responses);
    let sent = export_with_retries(&url, Arc::new(json!({ "spans": 1 }))).await;
    sent.err().map(|it| (it.spans, format!("{:#}", it.error).replace(&url, "it")))
}

#[tokio::test]
async fn rejected_spans_are_reported() {
    const TEXT: &str =
        r#"{"partialSuccess": {"rejectedSpans": "3", "errorMessage": "over quota"}}"#;
    const NUMBER: &str =
        r#"{"partialSuccess": {"rejectedSpans": 3, "errorMessage": "over quota"}}"#;
    for rejected in [TEXT, NUMBER] {
        let failure = export_failure([("200 OK", rejected)]).await.expect("some are rejected");
        assert_eq!(failure, (Some(3), "it rejected spans: over quota".to_owned()));
    }
    for accepted in ["", "{}", r#"{"partialSuccess": {"errorMessage": "only a hint"}}"#] {
        assert_eq!(export_failure([("200 OK", accepted)]).await, None, "{accepted}");
    }
}

#[tokio::test]
async fn a_busy_collector_gets_the_same_spans_again() {
    const BUSY: (&str, &str) = ("503 Service Unavailable\r\nretry-after: 0", "");
    assert_eq!(export_failure([BUSY, ("200 OK", "{}")]).await, None);
    let (spans, error) = export_failure([BUSY; 3]).await.expect("it is busy for too long");
    assert_eq!((spans, &*error), (None, "it was busy 3 times"));
}
