//! Authentication of nodes: secrets, secret rotation, and operator certificates.
use std::io;
use std::sync::Mutex;

use quinn::crypto::rustls::QuicClientConfig;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use tracing_subscriber::fmt::MakeWriter;

use super::ca::TestCa;
use super::*;

/// The captured log lines of this thread.
#[derive(Clone, Default)]
struct LogLines(Arc<Mutex<Vec<u8>>>);

impl LogLines {
    fn capture() -> (Self, tracing::subscriber::DefaultGuard) {
        let lines = Self::default();
        let subscriber = tracing_subscriber::fmt().with_writer(lines.clone()).with_ansi(false);
        (lines, orbweb_testing::log_capture::start(subscriber.finish()))
    }

    fn containing(&self, needle: &str) -> Vec<String> {
        let text = String::from_utf8(self.0.lock().unwrap().clone()).unwrap();
        text.lines().filter(|line| line.contains(needle)).map(str::to_owned).collect()
    }
}

impl io::Write for LogLines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for LogLines {
    type Writer = Self;
    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_secret_is_refused_counted_and_logged_once() {
    let (lines, _guard) = LogLines::capture();
    let secret = Secret::generate();
    let [mut a, _b] = mesh(["a", "b"], &secret).await;
    let mut foreign_node = node("c", &Secret::generate());
    foreign_node.dial(&a);
    let mut refused = 0;
    while refused < 3 {
        let (reason, fatal) = foreign_node.wait_for_refusal().await;
        assert_eq!((reason, fatal), (Refusal::Secret, false));
        refused += 1;
    }
    a.assert_no_events().await;
    assert_eq!(a.linked().len(), 1);
    // The foreign node rejects the certificate first; this node receives only its TLS alert.
    for by_us in ["by_us=true", "by_us=false"] {
        let lines = lines.containing("link.refused");
        assert_eq!(lines.iter().filter(|l| l.contains(by_us)).count(), 1, "{lines:?}");
    }
    let stats = a.peers.counters();
    assert!(stats.refused.get() >= 3, "{stats:?}");
    assert!(stats.retries.get() >= 3, "{stats:?}");
}

#[tokio::test(start_paused = true)]
async fn one_rolling_restart_rotates_the_secret() {
    let (old, new) = (Secret::generate(), Secret::generate());
    let both = |name| {
        NodeBuilder::new(name, &new)
            .with(|c| c.credentials.previous_secret = Some(old.clone()))
            .start()
    };
    let (mut before, mut rotating, mut after) = (node("a", &old), both("b"), node("c", &new));
    link(&mut before, &mut rotating).await;
    link(&mut rotating, &mut after).await;

    let (mut before, mut rotating) = (node("z", &old), both("y"));
    link(&mut rotating, &mut before).await;
    before.dial(&after);
    assert_eq!(before.wait_for_refusal().await.0, Refusal::Secret);
}

fn start_with_credentials(name: &str, credentials: NodeCredentials, secret: &Secret) -> Node {
    NodeBuilder::new(name, secret).with(|config| config.credentials = credentials).start()
}

#[tokio::test(start_paused = true)]
async fn operator_certificates_link_only_nodes_with_the_same_secret_and_ca() {
    let (ca, secret) = (TestCa::new(), Secret::generate());
    let mut a = start_with_credentials("a", ca.credentials("a", true, &secret), &secret);
    let mut b = start_with_credentials("b", ca.credentials("b", false, &secret), &secret);
    link(&mut a, &mut b).await;

    let other = Secret::generate();
    let mut c = start_with_credentials("c", ca.credentials("c", true, &other), &other);
    c.dial(&a);
    assert_eq!(c.wait_for_refusal().await.0, Refusal::Secret);

    let mut d = start_with_credentials("d", TestCa::new().credentials("d", true, &secret), &secret);
    d.dial(&a);
    assert_eq!(d.wait_for_refusal().await.0, Refusal::Secret);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_accepts_derived_certificates_links_with_each_stage_of_a_move_to_a_ca() {
    let (ca, secret) = (TestCa::new(), Secret::generate());
    let moving =
        |name| NodeCredentials { accepts_derived: true, ..ca.credentials(name, true, &secret) };
    for other in
        [NodeCredentials::new(secret.clone()), moving("b"), ca.credentials("b", true, &secret)]
    {
        for is_dialler in [true, false] {
            let other = NodeCredentials { keyring: identity::Keyring::default(), ..other.clone() };
            let mut a = start_with_credentials("a", moving("a"), &secret);
            let mut b = start_with_credentials("b", other, &secret);
            a.peers.renew_certificates(&moving("a").operator.unwrap()).unwrap();
            if is_dialler { link(&mut a, &mut b).await } else { link(&mut b, &mut a).await }
        }
    }
    let mut before = node("c", &secret);
    let after = start_with_credentials("d", ca.credentials("d", true, &secret), &secret);
    before.dial(&after);
    assert_eq!(before.wait_for_refusal().await.0, Refusal::Secret);
}

#[tokio::test(start_paused = true)]
async fn a_node_with_the_certificate_of_another_does_not_start() {
    let (ca, secret) = (TestCa::new(), Secret::generate());
    let setup = NodeBuilder::new("a", &secret)
        .with(|config| config.credentials = ca.credentials("b", true, &secret));
    let (socket, runtime) = udp(setup.socket, |_| ()).unwrap();
    let Err(error) = Peers::start(setup.config, socket, runtime, mpsc::channel(1).0) else {
        panic!("started");
    };
    assert_eq!(error.to_string(), r#"`tls.cert` is for node "b", this node is named "a""#);
}

#[tokio::test(start_paused = true)]
async fn a_hello_that_does_not_match_the_certificate_is_refused() {
    let secret = Secret::generate();
    let mut a = node("a", &secret);
    // A certificate for "b", a hello that says "c".
    let setup = NodeBuilder::new("b", &secret);
    let (socket, runtime) = udp(setup.socket, |_| ()).unwrap();
    let (endpoint, _, tls) = transport::endpoint(&setup.config, socket, runtime).unwrap();
    let impostor = NodeBuilder::new("c", &secret).start();
    let connection = endpoint.connect(a.address, &tls.server_name).unwrap().await.unwrap();
    let Err(failure) =
        handshake::establish_link(&impostor.peers.mesh, &connection, identity::Role::Dialler).await
    else {
        panic!("accepted");
    };
    let refusal::HandshakeError::RefusedByPeer(Refusal::Identity { hello, certificate }) =
        failure.error
    else {
        panic!("{}", failure.error);
    };
    assert!(hello.starts_with("c@") && certificate.starts_with("b@"), "{hello} {certificate}");
    a.assert_no_events().await;
}

/// A dialler that presents no certificate.
#[derive(Debug)]
struct NoCertificate;

impl ResolvesClientCert for NoCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

#[tokio::test(start_paused = true)]
async fn a_dialler_without_a_certificate_is_refused() {
    /// QUIC's code for TLS's alert "certificate required" (RFC 8446, section 6).
    const CERTIFICATE_REQUIRED: u64 = 0x100 + 116;
    let secret = Secret::generate();
    let mut a = node("a", &secret);
    let setup = NodeBuilder::new("b", &secret);
    let mut tls = tls::Tls::new(&setup.config.credentials, &setup.config.node).unwrap();
    tls.client.client_auth_cert_resolver = Arc::new(NoCertificate);
    let client = QuicClientConfig::try_from(tls.client).unwrap();
    let (socket, runtime) = udp(setup.socket, |_| ()).unwrap();
    let (mut endpoint, _, tls) = transport::endpoint(&setup.config, socket, runtime).unwrap();
    endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(client)));
    // In TLS 1.3 the dialler finishes the handshake before the acceptor checks for its certificate.
    let closed = async {
        match endpoint.connect(a.address, &tls.server_name).unwrap().await {
            Ok(connection) => connection.closed().await,
            Err(error) => error,
        }
    };
    let reason = timeout(TEST_TIMEOUT, closed).await.unwrap();
    let quinn::ConnectionError::ConnectionClosed(close) = reason else { panic!("{reason}") };
    assert_eq!(u64::from(close.error_code), CERTIFICATE_REQUIRED, "{close}");
    a.assert_no_events().await;
    assert!(a.linked().is_empty());
    assert_eq!(a.peers.counters().refused.get(), 1);
}

/// Only Linux has 127.0.0.2 on its loopback interface.
#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
async fn a_source_with_too_many_handshakes_is_rejected_and_others_link() {
    let secret = Secret::generate();
    let mut a = node("a", &secret);
    let setup = NodeBuilder::new("c", &secret);
    let (socket, runtime) = udp(setup.socket, |_| ()).unwrap();
    let (endpoint, _, tls) = transport::endpoint(&setup.config, socket, runtime).unwrap();
    // None of these connections ever sends a hello.
    let mut silent = Vec::new();
    for _ in 0..limiter::HANDSHAKES_PER_SOURCE {
        silent.push(endpoint.connect(a.address, &tls.server_name).unwrap().await.unwrap());
    }
    assert_eq!(a.peers.counters().throttled.get(), 0);
    let reason = endpoint.connect(a.address, &tls.server_name).unwrap().await.unwrap_err();
    let quinn::ConnectionError::ConnectionClosed(close) = reason else { panic!("{reason}") };
    assert_eq!(close.error_code, quinn::TransportErrorCode::CONNECTION_REFUSED);
    assert_eq!(a.peers.counters().throttled.get(), 1);
    let mut b = NodeBuilder::at("b", &secret, "127.0.0.2:0".parse().unwrap()).start();
    link(&mut b, &mut a).await;
    assert_eq!(a.linked(), [b.id.clone()]);
    assert!(silent.iter().all(|connection| connection.close_reason().is_none()));
}

#[tokio::test(start_paused = true)]
async fn a_connection_without_a_hello_times_out() {
    let secret = Secret::generate();
    let mut a = node("a", &secret);
    let setup = NodeBuilder::new("b", &secret);
    let (socket, runtime) = udp(setup.socket, |_| ()).unwrap();
    let (endpoint, _, tls) = transport::endpoint(&setup.config, socket, runtime).unwrap();
    let connection = endpoint.connect(a.address, &tls.server_name).unwrap().await.unwrap();
    let started = tokio::time::Instant::now();
    let reason = timeout(TEST_TIMEOUT, connection.closed()).await.unwrap();
    let quinn::ConnectionError::ApplicationClosed(close) = reason else { panic!("{reason}") };
    assert_eq!(close.error_code, VarInt::from_u32(CloseCode::HandshakeTimeout as u32));
    assert!(started.elapsed() < endpoint::HANDSHAKE_TIMEOUT + Duration::from_secs(1));
    assert!(a.linked().is_empty() && a.events.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_source_that_ignores_the_retry_creates_no_state() {
    let secret = Secret::generate();
    let (mut a, b) = (node("a", &secret), node("b", &secret));
    b.socket.block_incoming();
    b.dial(&a);
    let started = tokio::time::Instant::now();
    while a.peers.counters().retries.get() < 2 {
        assert!(started.elapsed() < TEST_TIMEOUT, "no packet arrived");
        // The node keeps no state for the source between its packets.
        assert_eq!(a.peers.mesh.endpoint.open_connections(), 0);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    a.assert_no_events().await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_sent_between_nodes_in_plaintext() {
    const PLAINTEXT: &[u8] = b"a-word-that-nobody-else-may-read";
    let secret = Secret::generate();
    let (mut a, mut b) = (node("a", &secret), node("b", &secret));
    a.socket.record();
    link(&mut a, &mut b).await;
    let frame = PeerFrame::Inspected { number: 1, report: bytes::Bytes::from_static(PLAINTEXT) };
    for lane in [Lane::Control, Lane::Data, Lane::Bulk] {
        assert_eq!(a.send(&b, lane, &frame), SendOutcome::Queued);
    }
    assert_eq!(b.receive_frames(3).await, [frame.clone(), frame.clone(), frame]);
    a.gossip.outgoing.send((b.address, bytes::Bytes::from_static(PLAINTEXT))).await.unwrap();
    timeout(TEST_TIMEOUT, b.gossip.incoming.recv()).await.unwrap().unwrap();
    let sent = a.socket.sent();
    assert!(sent.len() > 4 * PLAINTEXT.len());
    assert!(!sent.windows(PLAINTEXT.len()).any(|window| window == PLAINTEXT));
}
