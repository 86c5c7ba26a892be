//! Tests of requests to a local server with scripted responses.
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::thread::{self, JoinHandle};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);
const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello";
const REDIRECT: &str = "HTTP/1.1 302 Found\r\nlocation: /next\r\ncontent-length: 0\r\n\r\n";

/// Starts a server that sends one response per connection. Its thread returns the request heads.
fn server<const N: usize>(responses: [&'static str; N]) -> (SocketAddr, JoinHandle<[String; N]>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound");
    let respond = move |response: &str| {
        let (mut stream, _) = listener.accept().expect("a connection");
        let lines = BufReader::new(&stream).lines().map(|line| line.expect("a request"));
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        stream.write_all(response.as_bytes()).expect("a reader");
        head.join("\n")
    };
    (address, thread::spawn(move || responses.map(respond)))
}

#[test]
fn a_followed_redirect_keeps_the_credentials_of_the_url() {
    let (address, requests) = server([REDIRECT, REDIRECT, OK]);
    let request = || Request::get(format!("http://ann:secret@{address}/first"));
    assert_eq!(request().send(TIMEOUT).expect("a response").status, 302);
    assert_eq!(request().follow_redirects().send(TIMEOUT).expect("a response").status, 200);
    let [.., last] = requests.join().expect("no panic");
    assert!(last.starts_with("GET /next HTTP/1.1"), "{last}");
    assert!(last.contains("authorization: Basic YW5uOnNlY3JldA=="), "{last}");
    assert!(last.contains(&format!("host: {address}")), "{last}");
}

#[test]
fn a_redirect_to_another_origin_drops_all_credentials() {
    let (other, other_requests) = server([OK]);
    let to_other: &str = REDIRECT.replace("/next", &format!("http://{other}/next")).leak();
    let (address, requests) = server([REDIRECT, to_other]);
    let request = Request::get(format!("http://ann:secret@{address}")).header("x-api-key", "key");
    assert_eq!(request.follow_redirects().send(TIMEOUT).expect("a response").status, 200);
    let [_, same_origin] = requests.join().expect("no panic");
    assert!(same_origin.contains("x-api-key: key"), "{same_origin}");
    let [last] = other_requests.join().expect("no panic");
    assert!(!last.contains("x-api-key") && !last.contains("authorization"), "{last}");
}

#[test]
fn a_body_must_be_complete_and_within_the_limit() {
    let (address, _) = server([OK, OK, &OK[..OK.len() - 1]]);
    let response = || Request::get(format!("http://{address}")).send(TIMEOUT).expect("a response");
    assert_eq!(response().text_with_limit(5).expect("five bytes"), "hello");
    response().text_with_limit(4).expect_err("one byte too many");
    response().text().expect_err("one byte is missing");
}

#[test]
fn a_silent_server_causes_a_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let result = Request::get(url).send(Duration::from_millis(10)).map(drop).context("no response");
    assert!(is_timeout(&result.expect_err("the server is silent")));
}
