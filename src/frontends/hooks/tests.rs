//! Tests against healthy and faulty backends on loopback. All durations are measured by [`orbweb_testing::stepped_clock`].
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

use super::backend::{Backend, CONCURRENCY_MAX, HookCall, HookResult};
use super::decision::Decision;
use super::error::HookError;
use super::request::HookRequest;
use super::stats::HookStats;
use super::webhooks::{BATCHES_MAX, LocalEvents, NativeFormat, WebhookEndpoint, dispatch};
use orbweb_client::mailbox::EngineSender;
use orbweb_config::{HookList, value::Raw, value::SettingValue as _};
use orbweb_protocol::backend::{BackendEvent, EventBatch, EventFilter, EventKind};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::time::wall_time;
use orbweb_runtime::root_cas::client_config_with_roots;

/// How the mock server reacts to a request.
#[derive(Clone, Copy, Debug)]
enum Reply {
    /// Responds with this status line and body.
    Respond(&'static str, &'static str),
    /// Closes the connection.
    Close,
    /// Never responds.
    Hang,
    /// Allows the request after a delay.
    Slow,
}
use Reply::{Close, Hang, Respond, Slow};

const TIMEOUT: Duration = Duration::from_millis(100);
const ALLOW: Reply = Respond("200 OK", r#"{"result":{}}"#);

/// The requests that the mock server has received.
#[derive(Default, Debug)]
struct Received {
    connections: usize,
    requests: Vec<String>,
}

/// Starts a mock server that uses `replies` in order and then repeats the last one.
async fn mock_server(replies: &[Reply]) -> (SocketAddr, Arc<Mutex<Received>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("its address");
    let (received, replies) = (
        Arc::<Mutex<Received>>::default(),
        Arc::new(Mutex::new(VecDeque::from_iter(replies.iter().copied()))),
    );
    let shared = received.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            shared.lock().expect("no panic").connections += 1;
            tokio::spawn(serve(stream, shared.clone(), replies.clone()));
        }
    });
    (address, received)
}

async fn serve(
    mut stream: TcpStream,
    received: Arc<Mutex<Received>>,
    replies: Arc<Mutex<VecDeque<Reply>>>,
) {
    while let Some(request) = read_request(&mut stream).await {
        received.lock().expect("no panic").requests.push(request);
        let reply = {
            let replies = &mut *replies.lock().expect("no panic");
            let next = *replies.front().expect("a reply");
            if replies.len() > 1 { replies.pop_front() } else { Some(next) }
        };
        match reply.expect("a reply") {
            Respond(status, body) => {
                let length = body.len();
                let response = format!(
                    "HTTP/1.1 {status}\r\ncontent-length: {length}\r\nlocation: /other\r\n\r\n{body}"
                );
                stream.write_all(response.as_bytes()).await.expect("the client reads");
            }
            Slow => {
                sleep(Duration::from_millis(100)).await;
                stream
                    .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}")
                    .await
                    .expect("the client reads");
            }
            Close => return,
            Hang => std::future::pending().await,
        }
    }
}

async fn read_request(stream: &mut TcpStream) -> Option<String> {
    let (mut request, mut buffer) = (Vec::new(), vec![0; 4096]);
    loop {
        let count = stream.read(&mut buffer).await.ok().filter(|count| *count > 0)?;
        request.extend_from_slice(&buffer[..count]);
        let text = String::from_utf8_lossy(&request);
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "))?;
        if body.len() >= length.parse().expect("a number") {
            return Some(text.into_owned());
        }
    }
}

/// A backend at this address. `extra` has further fields of the hook's configuration.
fn backend(address: SocketAddr, extra: &str) -> Arc<Backend> {
    orbweb_testing::stepped_clock::start();
    let list = format!(r#"[{{ name = "test", url = "http://{address}/hook", {extra} }}]"#);
    let HookList(hooks) = HookList::read(Raw::Text(&list)).expect("a hook");
    let (tls, stats) = (client_config_with_roots(RootCertStore::empty()), HookStats::default());
    Arc::new(Backend::new(&hooks[0], tls, &stats, 1 << 30))
}

async fn send_call(backend: &Arc<Backend>, idempotent: bool) -> HookResult {
    let request = HookRequest { client: "c", idempotent, ..HookRequest::default() };
    let call = backend.prepare(&request, None).expect("no payload");
    backend.send(call).await.expect("a result")
}

#[tokio::test(start_paused = true)]
async fn connections_are_reused_and_requests_are_signed() {
    let (address, received) = mock_server(&[ALLOW]).await;
    let extra = r#"secret = "0123456789abcdef0123456789abcdef", static_headers = { X-Key = "k" }"#;
    let backend = backend(address, extra);
    for _ in 0..3 {
        assert!(matches!(send_call(&backend, false).await, Ok(Decision::Allowed(Some(_), None))));
    }
    let received = received.lock().expect("no panic");
    assert_eq!((received.connections, received.requests.len()), (1, 3));
    for part in [
        "POST /hook ",
        "X-Key: k\r\n",
        "X-Orbweb-Signature: t=",
        "Content-Type: application/json\r\n",
    ] {
        assert!(received.requests[0].contains(part), "{part}: {}", received.requests[0]);
    }
}

#[tokio::test(start_paused = true)]
async fn only_idempotent_requests_are_retried_after_a_connection_closes() {
    for (idempotent, requests) in [(true, 3), (false, 2)] {
        let (address, received) = mock_server(&[ALLOW, Close, ALLOW]).await;
        let backend = backend(address, "");
        assert!(send_call(&backend, false).await.is_ok());
        let response = send_call(&backend, idempotent).await;
        assert_eq!(response.is_ok(), idempotent, "{response:?}");
        assert_eq!(received.lock().expect("no panic").requests.len(), requests);
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_responses_are_errors() {
    let long: &'static str = "1".repeat(2 << 20).leak();
    for (reply, expected) in [
        (Respond("302 Found", ""), "status 302; expected 2xx (redirects aren't followed)"),
        (Respond("500 Oops", ""), "status 500"),
        (Respond("200 OK", long), "larger than 1048576 bytes"),
        (Respond("200 OK", "<html>"), "invalid response"),
        (Close, "closed without a response"),
        (Hang, "didn't respond within 100ms"),
    ] {
        let (address, received) = mock_server(&[reply]).await;
        let response = send_call(&backend(address, r#"timeout = "100ms""#), false).await;
        let message = response.expect_err(expected).to_string();
        assert!(message.contains(expected), "{message}");
        assert_eq!(received.lock().expect("no panic").requests.len(), 1, "{expected}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_backend_opens_the_circuit_breaker() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("its address");
    drop(listener);
    let backend = backend(address, "");
    let mut errors = Vec::new();
    while errors.last() != Some(&HookError::CircuitOpen) {
        assert!(errors.len() < 20, "{errors:?}");
        errors.push(send_call(&backend, true).await.expect_err("nothing listens"));
    }
    assert!(matches!(errors[0], HookError::Unreachable(_)) && errors.len() > 2, "{errors:?}");
}

#[tokio::test(start_paused = true)]
async fn the_call_queue_is_bounded() {
    let (address, _received) = mock_server(&[Hang]).await;
    let backend = backend(address, r#"timeout = "10s""#);
    let body = Bytes::from(vec![b' '; 1 << 19]);
    let cookie = HeaderValue::from_str(&"x".repeat(1 << 19)).expect("visible ASCII");
    let call = || HookCall {
        client: "c".into(),
        method: "".into(),
        headers: [(header::COOKIE, cookie.clone())].into_iter().collect(),
        body: body.clone(),
        idempotent: false,
    };
    let mut waiting: Vec<_> = (0..63).map(|_| backend.send(call())).collect();
    let last = backend.send(call()).await;
    assert!(matches!(last, Ok(Err(HookError::QueueFull))), "{last:?}");
    assert!(waiting.iter_mut().all(|response| response.try_recv().is_err()), "the others wait");
}

#[tokio::test(start_paused = true)]
async fn a_queued_call_is_cancelled_when_its_client_leaves() {
    let (address, received) = mock_server(&[Slow]).await;
    let backend = backend(address, r#"timeout = "10s""#);
    let request = HookRequest::default();
    let call = || backend.send(backend.prepare(&request, None).expect("no payload"));
    let in_flight: Vec<_> = (0..CONCURRENCY_MAX).map(|_| call()).collect();
    drop(call());
    let last = call();
    for response in in_flight.into_iter().chain([last]) {
        assert!(matches!(response.await, Ok(Ok(_))));
    }
    assert_eq!(received.lock().expect("no panic").requests.len(), CONCURRENCY_MAX + 1);
}

#[tokio::test(start_paused = true)]
async fn a_slow_method_does_not_affect_the_others() {
    let (address, received) = mock_server(&[Hang, Hang, Hang, Hang, ALLOW]).await;
    let backend = backend(address, r#"timeout = "100ms""#);
    let call = |method| {
        let request = HookRequest { client: "c", method, ..HookRequest::default() };
        backend.send(backend.prepare(&request, None).expect("no payload"))
    };
    let slow: Vec<_> = (0..4).map(|_| call("report")).collect();
    for response in slow {
        assert_eq!(response.await.expect("a result").err(), Some(HookError::Timeout(TIMEOUT)));
    }
    assert!(call("like").await.expect("a result").is_ok());
    assert_eq!(received.lock().expect("no panic").requests.len(), 5);
}

/// An endpoint that receives all events.
fn endpoint(backend: Arc<Backend>) -> WebhookEndpoint {
    WebhookEndpoint {
        backend,
        format: Arc::new(NativeFormat(EventFilter::default())),
        local_queue: None,
    }
}

#[tokio::test(start_paused = true)]
async fn refused_events_are_resent_in_smaller_requests() {
    let refusal = Respond("413 Payload Too Large", "");
    let (address, received) = mock_server(&[refusal, refusal, ALLOW]).await;
    let (batch_tx, batch_rx) = mpsc::channel(BATCHES_MAX);
    for slot in 0..32 {
        let event = |number| BackendEvent {
            id: format!("{slot}-{number}"),
            kind: EventKind::Dropped { count: number },
            ago_ms: 0,
        };
        let (number, events) = (slot.into(), (0..4).map(event).collect());
        batch_tx.try_send(EventBatch { slot: Slot(slot), number, events }).expect("capacity");
    }
    let (engine, mut engine_rx) = EngineSender::channel();
    let endpoints = vec![endpoint(backend(address, ""))];
    let dispatcher = dispatch(
        batch_rx,
        tokio::sync::watch::channel(endpoints).1,
        LocalEvents::default(),
        engine,
        wall_time,
    );
    let acknowledged = async {
        for _ in 0..32 {
            engine_rx.recv().await.expect("the backend accepts all batches");
        }
    };
    tokio::select! {
        () = dispatcher => panic!("the dispatcher stopped early"),
        () = acknowledged => {}
    }
    let requests = std::mem::take(&mut received.lock().expect("no panic").requests);
    let sizes: Vec<usize> = requests.iter().map(|it| it.matches("\"dropped\"").count()).collect();
    assert_eq!(
        sizes,
        [64, 32, 16, 32, 64, 16],
        "each event is delivered once, after two requests that were too large"
    );
}

#[tokio::test(start_paused = true)]
async fn a_refused_event_does_not_block_the_others() {
    let refusal = Respond("400 Bad Request", "");
    let replies = [[refusal; 7].as_slice(), &[ALLOW]].concat();
    let (address, _received) = mock_server(&replies).await;
    let (batch_tx, batch_rx) = mpsc::channel(BATCHES_MAX);
    for slot in 0..64 {
        let (id, kind) = (slot.to_string(), EventKind::Dropped { count: 1 });
        let events = vec![BackendEvent { id, kind, ago_ms: 0 }];
        batch_tx.try_send(EventBatch { slot: Slot(slot), number: 1, events }).expect("capacity");
    }
    let (engine, mut engine_rx) = EngineSender::channel();
    let endpoints = vec![endpoint(backend(address, ""))];
    let dispatcher = dispatch(
        batch_rx,
        tokio::sync::watch::channel(endpoints).1,
        LocalEvents::default(),
        engine,
        wall_time,
    );
    let acknowledged = async {
        for _ in 0..63 {
            engine_rx.recv().await.expect("the backend accepts the other batches");
        }
    };
    tokio::select! {
        () = dispatcher => panic!("the dispatcher stopped early"),
        () = acknowledged => {}
        () = sleep(Duration::from_secs(6)) => panic!("the backoff must not grow"),
    }
}
