//! Tests of TLS over in-memory socket pairs, with a rustls client.
use std::io::{Read, Write};
use std::ops::RangeInclusive;
use std::task::Waker;
use std::time::Duration;

use base64::Engine as _;
use bytes::Bytes;
use proptest::prelude::*;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, date_time_ymd};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};

use super::super::memory::MemorySocket;
use super::*;
use crate::backlog::Backlog;

const HOST: &str = "n1.example.org";
/// The size of a typical kernel socket buffer.
const BUFFER_BYTES: usize = 64 * 1024;

/// A self-signed certificate that is valid through these years, and its key.
fn pem(years: RangeInclusive<i32>) -> Pem {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
    let mut params = CertificateParams::new(vec![HOST.to_owned()]).expect("a host name");
    params.not_before = date_time_ymd(*years.start(), 1, 1);
    params.not_after = date_time_ymd(*years.end(), 12, 31);
    let cert = params.self_signed(&key).expect("a certificate");
    Pem {
        cert: pem_block("CERTIFICATE", cert.der()),
        key: pem_block("PRIVATE KEY", key.serialized_der()),
    }
}

fn pem_block(kind: &str, der: &[u8]) -> Vec<u8> {
    let body = base64::engine::general_purpose::STANDARD.encode(der);
    format!("-----BEGIN {kind}-----\n{body}\n-----END {kind}-----\n").into_bytes()
}

/// The time in most tests: June 2026.
fn now() -> Duration {
    Duration::from_secs(1_780_000_000)
}

/// A client at the other end of a pair.
struct Client {
    tls: ClientConnection,
    io: MemorySocket,
}

impl Client {
    fn new(io: MemorySocket, trusted: &Pem) -> Self {
        let mut roots = RootCertStore::empty();
        let ca = CertificateDer::from_pem_slice(&trusted.cert).expect("a certificate");
        roots.add(ca).expect("a CA");
        let mut config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("supported versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let name = ServerName::try_from(HOST).expect("a host name");
        Self { tls: ClientConnection::new(Arc::new(config), name).expect("a client"), io }
    }

    /// Sends all pending output, and returns the plaintext that is available.
    fn exchange(&mut self) -> Vec<u8> {
        let mut io = StdIo(&self.io);
        let mut received = Vec::new();
        loop {
            while self.tls.wants_write() && self.tls.write_tls(&mut io).is_ok() {}
            if !matches!(self.tls.read_tls(&mut io), Ok(read) if read > 0) {
                return received;
            }
            // After an error, the client still has an alert to send.
            if self.tls.process_new_packets().is_ok() {
                let _all_read = self.tls.reader().read_to_end(&mut received);
            }
        }
    }
}

/// Adapts a [`MemorySocket`] to `Read` and `Write`.
struct StdIo<'a>(&'a MemorySocket);

impl Read for StdIo<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buf)
    }
}

impl Write for StdIo<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write_vectored(&[IoSlice::new(bytes)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A server socket and a client with buffers of this size, before their handshake.
fn before_handshake(buffer_bytes: usize) -> (TlsSocket<MemorySocket>, Client) {
    let pem = pem(2020..=2100);
    let (ours, theirs) = MemorySocket::pair(buffer_bytes);
    let certificate = Certificate::new(pem.clone(), now).expect("valid files");
    let socket = TlsSocket::new(ours, certificate.config()).expect("a socket");
    (socket, Client::new(theirs, &pem))
}

/// The same after the handshake.
fn connected(buffer_bytes: usize) -> (TlsSocket<MemorySocket>, Client) {
    let (socket, mut client) = before_handshake(buffer_bytes);
    for _ in 0..1_000 {
        client.exchange();
        let is_complete = socket.try_handshake().expect("a handshake");
        let _more = socket.poll_flush_and_readable(&mut Context::from_waker(Waker::noop()));
        if is_complete && socket.state.borrow().unsent.is_empty() {
            client.exchange();
            return (socket, client);
        }
    }
    panic!("the handshake never completes");
}

fn as_tls_error(error: &io::Error) -> Option<TlsError> {
    let cell = TlsErrorCell::default();
    cell.record(error);
    cell.get().cloned()
}

fn is_readable(socket: &TlsSocket<MemorySocket>) -> bool {
    socket.poll_readable(&mut Context::from_waker(Waker::noop())).is_ready()
}

/// The memory of a connection's buffers, in bytes.
fn buffered_bytes(socket: &TlsSocket<MemorySocket>) -> usize {
    let state = socket.state.borrow();
    state.unsent.capacity() + state.session.buffered_bytes()
}

#[test]
fn data_flows_both_ways_and_no_buffers_remain() {
    let (socket, mut client) = connected(BUFFER_BYTES);
    assert_eq!(client.tls.alpn_protocol(), Some(&b"http/1.1"[..]));
    assert!(!is_readable(&socket));
    client.tls.writer().write_all(b"a command").expect("a buffer");
    client.exchange();
    assert!(is_readable(&socket));
    let mut buf = [0; 4];
    assert_eq!((socket.try_read(&mut buf).ok(), &buf), (Some(4), b"a co"));
    assert!(is_readable(&socket), "the rest is decrypted, though the inner socket is empty");
    assert_eq!((socket.try_read(&mut buf).ok(), &buf), (Some(4), b"mman"));
    assert_eq!((socket.try_read(&mut buf).ok(), buf[0]), (Some(1), b'd'));
    let error = socket.try_read(&mut buf).expect_err("nothing more");
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
    let frames = [IoSlice::new(b"two "), IoSlice::new(b"frames")];
    assert_eq!(socket.try_write_vectored(&frames).ok(), Some(10));
    assert_eq!(client.exchange(), b"two frames");
    assert_eq!(buffered_bytes(&socket), 0);
}

#[test]
fn both_sides_see_a_clean_shutdown() {
    let (socket, mut client) = connected(BUFFER_BYTES);
    socket.shutdown_write();
    client.exchange();
    assert_eq!(client.tls.reader().read(&mut [0; 4]).expect("a clean EOF"), 0);
    client.tls.writer().write_all(b"last").expect("a buffer");
    client.tls.send_close_notify();
    client.exchange();
    let mut buf = [0; 8];
    assert_eq!(socket.try_read(&mut buf).ok(), Some(4));
    assert_eq!(socket.try_read(&mut buf).ok(), Some(0));
}

#[test]
fn a_plaintext_request_gets_a_response() {
    let (socket, client) = before_handshake(BUFFER_BYTES);
    let request = b"GET /readyz HTTP/1.1\r\nhost: n1\r\n\r\n";
    StdIo(&client.io).write_all(request).expect("buffer space");
    let error = socket.try_read(&mut [0; 64]).expect_err("no TLS");
    assert_eq!(as_tls_error(&error), Some(TlsError::PlaintextOnTlsPort));
    let mut response = String::new();
    StdIo(&client.io).read_to_string(&mut response).expect("a response and EOF");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head and a body");
    assert!(head.starts_with("HTTP/1.1 400 ") && body.contains("https://"), "{response}");
    assert!(head.contains(&format!("content-length: {}", body.len())), "{response}");
}

#[test]
fn a_rejected_certificate_is_reported() {
    let (socket, client) = before_handshake(BUFFER_BYTES);
    let mut client = Client::new(client.io, &pem(2020..=2100));
    let found = (0..10).find_map(|_| {
        client.exchange();
        as_tls_error(&socket.try_handshake().err()?)
    });
    let found = found.expect("a handshake error");
    assert!(matches!(found, TlsError::CertificateRejected(_)), "{found}");
}

#[test]
fn garbage_and_endless_handshakes_close_the_connection() {
    let (socket, client) = before_handshake(BUFFER_BYTES);
    StdIo(&client.io).write_all(&[0x16, 3, 1, 0x3f, 0xff]).expect("buffer space");
    let mut sent = 0;
    let result = loop {
        match socket.try_read(&mut [0; 64]) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                StdIo(&client.io).write_all(&[1; 1000]).expect("buffer space");
                sent += 1000;
            }
            result => break result,
        }
    };
    assert!(result.is_err() || matches!(result, Ok(0)), "{result:?}");
    assert!(sent <= 2 * READ_BYTES_MAX, "{sent} bytes were accepted");
}

/// Writes frames, and replaces those of which nothing is written yet, as a backlog does for slow consumers.
fn write_all(frames: &[Vec<u8>], buffer_bytes: usize) -> (Vec<u8>, Vec<u8>) {
    let (socket, mut client) = connected(buffer_bytes);
    let (mut expected, mut received) = (Vec::new(), Vec::new());
    let mut remaining: std::collections::VecDeque<Vec<u8>> = frames.to_vec().into();
    let mut partially_written = false;
    while !remaining.is_empty() {
        let slices: Vec<_> = remaining.iter().take(5).map(|frame| IoSlice::new(frame)).collect();
        match socket.try_write_vectored(&slices) {
            Ok(mut written) => {
                while let Some(first) = remaining.front_mut() {
                    let part = first.len().min(written);
                    expected.extend(first.drain(..part));
                    written -= part;
                    partially_written |= part > 0;
                    if !first.is_empty() {
                        break;
                    }
                    remaining.pop_front();
                    partially_written = false;
                }
            }
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::WouldBlock);
                // Replace the queued frames.
                let from = usize::from(partially_written);
                for frame in remaining.iter_mut().skip(from) {
                    frame.fill(b'n');
                }
                received.extend(client.exchange());
            }
        }
    }
    assert_eq!(buffered_bytes(&socket), 0, "bytes reported as written are in the inner socket");
    received.extend(client.exchange());
    (expected, received)
}

/// Writes until the socket is full.
fn write(backlog: &mut Backlog, socket: &TlsSocket<MemorySocket>) {
    while !backlog.is_empty() {
        match backlog.write_with(|frames| socket.try_write_vectored(frames)) {
            Ok(written) => backlog.advance(written),
            Err(error) => return assert_eq!(error.kind(), ErrorKind::WouldBlock),
        }
    }
}

#[test]
fn the_final_frame_for_a_slow_consumer_is_intact() {
    // Encrypted, the first frame takes 602 bytes, and the second, a Protobuf ping, takes 23.
    for buffer_bytes in [601, 602, 610, 624, 625] {
        let (socket, mut client) = connected(buffer_bytes);
        let mut backlog = Backlog::default();
        for frame in [&[b'a'; 580][..], b"\0"] {
            backlog.try_push_reply(Bytes::copy_from_slice(frame)).expect("capacity");
            write(&mut backlog, &socket);
        }
        backlog.replace_with_final(Bytes::from_static(b"the end"));
        let mut received = Vec::new();
        while !backlog.is_empty() {
            received.extend(client.exchange());
            write(&mut backlog, &socket);
        }
        received.extend(client.exchange());
        let last = &received[580..];
        let last = last.strip_prefix(b"\0").unwrap_or(last);
        assert_eq!(last, b"the end", "with a buffer of {buffer_bytes} bytes");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn slow_consumers_get_intact_frames(
        sizes in prop::collection::vec(prop_oneof![2..40usize, 2..40_000usize], 1..12),
        buffer_bytes in 600..5_000usize,
    ) {
        let frames: Vec<_> = (b'A'..).zip(sizes).map(|(name, size)| vec![name; size]).collect();
        let (expected, received) = write_all(&frames, buffer_bytes);
        prop_assert_eq!(received.len(), expected.len());
        prop_assert!(received == expected, "the received bytes differ from the written ones");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn corrupted_records_only_close_the_connection(
        corruptions in prop::collection::vec((0..4_000usize, any::<u8>()), 0..4),
        chunk in 1..1_500usize,
        after_the_handshake: bool,
    ) {
        let (socket, mut client) = match after_the_handshake {
            true => connected(BUFFER_BYTES),
            false => before_handshake(BUFFER_BYTES),
        };
        let mut bytes = Vec::new();
        if after_the_handshake {
            client.tls.writer().write_all(&[b'x'; 2_000]).expect("a buffer");
            client.tls.refresh_traffic_keys().expect("TLS 1.3");
            client.tls.writer().write_all(&[b'y'; 500]).expect("a buffer");
        }
        while client.tls.wants_write() {
            client.tls.write_tls(&mut bytes).expect("a buffer");
        }
        for (at, byte) in &corruptions {
            let at = at % bytes.len();
            bytes[at] = *byte;
        }
        let mut read = 0;
        for chunk in bytes.chunks(chunk) {
            StdIo(&client.io).write_all(chunk).expect("buffer space");
            let result = loop {
                match socket.try_read(&mut [0; 300]) {
                    Ok(more) if more > 0 => read += more,
                    result => break result,
                }
            };
            let would_block = result.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
            // Writing in the middle of a record must not disturb it.
            let write = || socket.try_write_vectored(&[IoSlice::new(b"an answer")]);
            if !would_block || (after_the_handshake && write().is_err()) {
                break;
            }
        }
        if after_the_handshake && corruptions.is_empty() {
            prop_assert_eq!(read, 2_500);
        }
    }
}

#[test]
fn the_certificate_is_replaced_only_by_valid_files() {
    let first = pem(2020..=2100);
    let certificate = Certificate::new(first.clone(), now).expect("valid files");
    let before = certificate.config();
    let error_for = |pem| certificate.renew(pem).expect_err("invalid files").to_string();
    let other = pem(2020..=2030);
    assert!(error_for(Pem { key: other.key.clone(), ..first.clone() }).contains("not the key"));
    assert_eq!(
        error_for(Pem { cert: b"-".to_vec(), ..first.clone() }),
        "the file contains no certificate"
    );
    assert_eq!(error_for(Pem { key: vec![], ..first.clone() }), "the file contains no key");
    let encrypted =
        b"-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----";
    assert!(error_for(Pem { key: encrypted.to_vec(), ..first.clone() }).contains("openssl pkey"));
    assert!(error_for(pem(2020..=2025)).contains("expired on 2025-12-31"));
    assert!(error_for(pem(2027..=2030)).contains("not valid before 2027-01-01"));
    assert_eq!(certificate.renew(first), Ok(None));
    assert!(Arc::ptr_eq(&before, &certificate.config()), "the first one is still in use");
    let until = certificate.renew(other).expect("valid files").expect("another certificate");
    assert_eq!(until.to_string(), "2030-12-31 00:00 UTC");
    let [("node", remaining)] = certificate.seconds_left()[..] else { panic!("one certificate") };
    assert_eq!(remaining, i64::try_from(until.0 - now().as_secs()).expect("a short time"));
}
