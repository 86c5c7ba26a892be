//! Backends that behave well and badly, on loopback. All times are those of [`crate::stepped_clock`].
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::{HeaderValue, header};
use bytes::Bytes;
use rustls::RootCertStore;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::backend::{Backend, CALLS_MAX, HookAnswer, HookCall};
use super::failure::Failure;
use super::news::{BATCHES_MAX, PlainForm, Recipient, Reports, tell};
use super::question::Question;
use super::stats::HookStats;
use super::verdict::Verdict;
use crate::config::{HookList, setting::Raw, setting::Setting as _};
use crate::mailbox::CoreSender;
use crate::protocol::backend::{BackendEvent, EventBatch, EventKind, Wanted};
use crate::protocol::ids::Slot;
use crate::protocol::time::wall;
use crate::trust::trusting;

/// The reaction of a server to a request.
#[derive(Clone, Copy, Debug)]
enum Reply {
    /// Answers with this status line and body.
    With(&'static str, &'static str),
    /// Closes the connection.
    Close,
    /// Never answers.
    Nothing,
    /// Allows it after a while.
    Slow,
}
use Reply::{Close, Nothing, Slow, With};

const TENTH: Duration = Duration::from_millis(100);
const YES: Reply = With("200 OK", r#"{"result":{}}"#);

/// Everything that a server has seen.
#[derive(Default, Debug)]
struct Seen {
    connections: usize,
    requests: Vec<String>,
}

/// A server that handles each request by the next of `replies`, and all others by the last.
async fn server(replies: &[Reply]) -> (SocketAddr, Arc<Mutex<Seen>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("its address");
    let (seen, replies) = (
        Arc::<Mutex<Seen>>::default(),
        Arc::new(Mutex::new(VecDeque::from_iter(replies.iter().copied()))),
    );
    let noted = seen.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            noted.lock().expect("no panic").connections += 1;
            tokio::spawn(serve(stream, noted.clone(), replies.clone()));
        }
    });
    (address, seen)
}

async fn serve(
    mut stream: TcpStream,
    seen: Arc<Mutex<Seen>>,
    replies: Arc<Mutex<VecDeque<Reply>>>,
) {
    while let Some(request) = read(&mut stream).await {
        seen.lock().expect("no panic").requests.push(request);
        let reply = {
            let replies = &mut *replies.lock().expect("no panic");
            let next = *replies.front().expect("a reply");
            if replies.len() > 1 { replies.pop_front() } else { Some(next) }
        };
        match reply.expect("a reply") {
            With(status, body) => {
                let length = body.len();
                let answer = format!(
                    "HTTP/1.1 {status}\r\ncontent-length: {length}\r\nlocation: /other\r\n\r\n{body}"
                );
                stream.write_all(answer.as_bytes()).await.expect("the client reads");
            }
            Slow => {
                sleep(Duration::from_millis(100)).await;
                stream
                    .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}")
                    .await
                    .expect("it reads");
            }
            Close => return,
            Nothing => std::future::pending().await,
        }
    }
}

async fn read(stream: &mut TcpStream) -> Option<String> {
    let (mut request, mut buffer) = (Vec::new(), vec![0; 4096]);
    loop {
        let count = stream.read(&mut buffer).await.ok().filter(|count| *count > 0)?;
        request.extend_from_slice(&buffer[..count]);
        let text = String::from_utf8_lossy(&request);
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "))?;
        if body.len() >= length.parse().expect("a number") {
            return Some(text.into_owned());
        }
    }
}

/// The backend at an address, with more fields of its hook.
fn backend(address: SocketAddr, more: &str) -> Arc<Backend> {
    crate::stepped_clock::start();
    let list = format!(r#"[{{ name = "test", url = "http://{address}/hook", {more} }}]"#);
    let HookList(hooks) = HookList::read(Raw::Text(&list)).expect("a hook");
    let (tls, stats) = (trusting(RootCertStore::empty()), HookStats::default());
    Arc::new(Backend::new(&hooks[0], tls, &stats, 1 << 30))
}

async fn ask(backend: &Arc<Backend>, repeatable: bool) -> HookAnswer {
    let question = Question { client: "c", repeatable, ..Question::default() };
    let call = backend.call(&question, None).expect("no payload");
    backend.ask(call).await.expect("an answer")
}

#[tokio::test(start_paused = true)]
async fn connections_are_kept_and_requests_are_signed() {
    let (address, seen) = server(&[YES]).await;
    let more = r#"secret = "0123456789abcdef0123456789abcdef", static_headers = { X-Key = "k" }"#;
    let backend = backend(address, more);
    for _ in 0..3 {
        assert!(matches!(ask(&backend, false).await, Ok(Verdict::Allowed(Some(_), None))));
    }
    let seen = seen.lock().expect("no panic");
    assert_eq!((seen.connections, seen.requests.len()), (1, 3));
    for part in [
        "POST /hook ",
        "x-key: k\r\n",
        "x-orbweb-signature: t=",
        "content-type: application/json\r\n",
    ] {
        assert!(seen.requests[0].contains(part), "{part}: {}", seen.requests[0]);
    }
}

#[tokio::test(start_paused = true)]
async fn only_questions_are_sent_again_after_a_connection_closed() {
    for (repeatable, requests) in [(true, 3), (false, 2)] {
        let (address, seen) = server(&[YES, Close, YES]).await;
        let backend = backend(address, "");
        assert!(ask(&backend, false).await.is_ok());
        let answer = ask(&backend, repeatable).await;
        assert_eq!(answer.is_ok(), repeatable, "{answer:?}");
        assert_eq!(seen.lock().expect("no panic").requests.len(), requests);
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_answers_are_failures() {
    let long: &'static str = "1".repeat(2 << 20).leak();
    for (reply, expected) in [
        (With("302 Found", ""), "status 302; 200 is expected, and no redirect"),
        (With("500 Oops", ""), "status 500"),
        (With("200 OK", long), "has more than 1048576 bytes"),
        (With("200 OK", "<html>"), "can't be used"),
        (Close, "it gave no answer"),
        (Nothing, "didn't answer within 100ms"),
    ] {
        let (address, seen) = server(&[reply]).await;
        let answer = ask(&backend(address, r#"timeout = "100ms""#), false).await;
        let told = answer.expect_err(expected).to_string();
        assert!(told.contains(expected), "{told}");
        assert_eq!(seen.lock().expect("no panic").requests.len(), 1, "{expected}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_backend_is_left_alone() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("its address");
    drop(listener);
    let backend = backend(address, "");
    let mut told = Vec::new();
    while told.last() != Some(&Failure::Resting) {
        assert!(told.len() < 20, "{told:?}");
        told.push(ask(&backend, true).await.expect_err("nobody is there"));
    }
    assert!(matches!(told[0], Failure::Unreachable(_)) && told.len() > 2, "{told:?}");
}

#[tokio::test(start_paused = true)]
async fn calls_wait_in_a_queue_that_has_an_end() {
    let (address, _seen) = server(&[Nothing]).await;
    let backend = backend(address, r#"timeout = "10s""#);
    let body = Bytes::from(vec![b' '; 1 << 19]);
    let cookie = HeaderValue::from_str(&"x".repeat(1 << 19)).expect("visible letters");
    let call = || HookCall {
        client: "c".into(),
        method: "".into(),
        headers: [(header::COOKIE, cookie.clone())].into_iter().collect(),
        body: body.clone(),
        repeatable: false,
    };
    let mut waiting: Vec<_> = (0..63).map(|_| backend.ask(call())).collect();
    let last = backend.ask(call()).await;
    assert!(matches!(last, Ok(Err(Failure::Crowded))), "{last:?}");
    assert!(waiting.iter_mut().all(|answer| answer.try_recv().is_err()), "the others wait");
}

#[tokio::test(start_paused = true)]
async fn a_call_is_taken_back_if_its_client_leaves_before_its_turn() {
    let (address, seen) = server(&[Slow]).await;
    let backend = backend(address, r#"timeout = "10s""#);
    let question = Question::default();
    let call = || backend.ask(backend.call(&question, None).expect("no payload"));
    let under_way: Vec<_> = (0..CALLS_MAX).map(|_| call()).collect();
    drop(call());
    let last = call();
    for answer in under_way.into_iter().chain([last]) {
        assert!(matches!(answer.await, Ok(Ok(_))));
    }
    assert_eq!(seen.lock().expect("no panic").requests.len(), CALLS_MAX + 1);
}

#[tokio::test(start_paused = true)]
async fn a_slow_method_does_not_concern_the_others() {
    let (address, seen) = server(&[Nothing, Nothing, Nothing, Nothing, YES]).await;
    let backend = backend(address, r#"timeout = "100ms""#);
    let call = |method| {
        let question = Question { client: "c", method, ..Question::default() };
        backend.ask(backend.call(&question, None).expect("no payload"))
    };
    let slow: Vec<_> = (0..4).map(|_| call("report")).collect();
    for answer in slow {
        assert_eq!(answer.await.expect("an answer").err(), Some(Failure::Late(TENTH)));
    }
    assert!(call("like").await.expect("an answer").is_ok());
    assert_eq!(seen.lock().expect("no panic").requests.len(), 5);
}

/// A backend that is told everything.
fn everything(backend: Arc<Backend>) -> Recipient {
    Recipient { backend, form: Arc::new(PlainForm(Wanted::default())), reports: None }
}

#[tokio::test(start_paused = true)]
async fn events_that_a_backend_does_not_take_come_in_shorter_requests() {
    let refuses = With("413 Payload Too Large", "");
    let (address, seen) = server(&[refuses, refuses, YES]).await;
    let (batches, news) = mpsc::channel(BATCHES_MAX);
    for slot in 0..32 {
        let event = |number| BackendEvent {
            id: format!("{slot}-{number}"),
            kind: EventKind::Dropped { count: number },
            ago_ms: 0,
        };
        let (number, events) = (slot.into(), (0..4).map(event).collect());
        batches.try_send(EventBatch { slot: Slot(slot), number, events }).expect("room");
    }
    let (core, mut told) = CoreSender::channel();
    let recipients = vec![everything(backend(address, ""))];
    let telling = tell(news, recipients, Reports::default(), core, wall);
    let confirmed = async {
        for _ in 0..32 {
            told.recv().await.expect("the backend takes all");
        }
    };
    tokio::select! {
        () = telling => panic!("the cores are there"),
        () = confirmed => {}
    }
    let requests = std::mem::take(&mut seen.lock().expect("no panic").requests);
    let sizes: Vec<usize> = requests.iter().map(|it| it.matches("\"dropped\"").count()).collect();
    assert_eq!(
        sizes,
        [64, 32, 16, 32, 64, 16],
        "all are told once, after those that were too long"
    );
}

#[tokio::test(start_paused = true)]
async fn an_event_that_a_backend_refuses_does_not_hold_the_others_up() {
    let refuses = With("400 Bad Request", "");
    let replies = [[refuses; 7].as_slice(), &[YES]].concat();
    let (address, _seen) = server(&replies).await;
    let (batches, news) = mpsc::channel(BATCHES_MAX);
    for slot in 0..64 {
        let (id, kind) = (slot.to_string(), EventKind::Dropped { count: 1 });
        let events = vec![BackendEvent { id, kind, ago_ms: 0 }];
        batches.try_send(EventBatch { slot: Slot(slot), number: 1, events }).expect("room");
    }
    let (core, mut told) = CoreSender::channel();
    let recipients = vec![everything(backend(address, ""))];
    let telling = tell(news, recipients, Reports::default(), core, wall);
    let confirmed = async {
        for _ in 0..63 {
            told.recv().await.expect("the backend takes them");
        }
    };
    tokio::select! {
        () = telling => panic!("the cores are there"),
        () = confirmed => {}
        () = sleep(Duration::from_secs(6)) => panic!("the pauses grow"),
    }
}
