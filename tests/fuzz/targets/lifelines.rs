//! Fuzzes the handshake of liveness connections. An input is either the bytes that an unauthenticated peer sends, or a
//! list of bit flips to apply to a valid handshake. One side must detect the flips.
use std::io;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_transport::identity::ProofKeys;
use orbweb_transport::liveness::auth::{
    AuthError, AuthenticatedDialler, Purpose, authenticate_as_acceptor, authenticate_as_dialler,
};
use orbweb_transport::{NodeCredentials, Secret};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, DuplexStream, ReadBuf, duplex};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use super::outcome;

/// More than either side ever sends.
const BUFFER_BYTES: usize = 4_096;
const UNAUTHENTICATED: u8 = 0;
const TO_ACCEPTOR: u8 = 1;

type DiallerResult = Result<(NodeId, Purpose), AuthError>;
type AcceptorResult = Result<(AuthenticatedDialler, Purpose), AuthError>;

static KEYS: LazyLock<ProofKeys> = LazyLock::new(|| {
    let secret = Secret::parse("AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=");
    ProofKeys::new(&NodeCredentials::new(secret.expect("32 bytes")), "lifeline proof", "fuzz")
});

thread_local! {
    /// The clock is paused. It jumps ahead when both sides wait, for each other or for bytes that never arrive.
    static RUNTIME: Runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime on this thread");
}

pub(crate) fn run(input: &[u8]) -> u64 {
    let Some((&mode, rest)) = input.split_first() else { return 0 };
    RUNTIME.with(|runtime| match mode {
        UNAUTHENTICATED => runtime.block_on(unauthenticated_peer(rest)),
        direction => runtime.block_on(tampered_handshake(direction == TO_ACCEPTOR, rest)),
    })
}

fn node(name: &str, incarnation: u128) -> NodeId {
    NodeId { name: name.parse().expect("a name"), incarnation: Incarnation(incarnation) }
}

/// Neither side accepts a peer that doesn't know the secret.
async fn unauthenticated_peer(input: &[u8]) -> u64 {
    let input = &input[..input.len().min(BUFFER_BYTES)];
    let stream_pair = async || {
        let (mut own, other) = duplex(BUFFER_BYTES);
        own.write_all(input).await.expect("the buffer is large enough");
        own.shutdown().await.expect("an open stream");
        (own, other)
    };
    let (_own, mut other) = stream_pair().await;
    let to_acceptor =
        authenticate_as_acceptor(&mut other, &KEYS, &node("b", 2), |_| Purpose::Liveness).await;
    let (_own, mut other) = stream_pair().await;
    let to_dialler =
        authenticate_as_dialler(&mut other, &KEYS, &node("a", 1), &node("b", 2), Purpose::Liveness)
            .await;
    assert!(to_acceptor.is_err() && to_dialler.is_err(), "an unauthenticated peer is accepted");
    outcome((error_kind(to_acceptor.err()), error_kind(to_dialler.err())))
}

fn error_kind(error: Option<AuthError>) -> u8 {
    match error {
        None => 0,
        Some(AuthError::Io(_)) => 1,
        Some(AuthError::Malformed) => 2,
        Some(AuthError::InvalidProof) => 3,
    }
}

/// Each flip is a pair of bytes: the distance from the previous flip, and the bits to flip there.
async fn tampered_handshake(to_acceptor: bool, flips: &[u8]) -> u64 {
    let (one, other) = duplex(BUFFER_BYTES);
    let (to_a, to_b) = if to_acceptor { (&[][..], flips) } else { (flips, &[][..]) };
    let (mut stream_a, mut stream_b) =
        (TamperedStream::new(one, to_a), TamperedStream::new(other, to_b));
    // Each side drops its stream when it is done, as in production.
    let dialler = async move {
        let result = authenticate_as_dialler(
            &mut stream_a,
            &KEYS,
            &node("a", 1),
            &node("b", 2),
            Purpose::Liveness,
        )
        .await;
        (result, stream_a.tampered)
    };
    let acceptor = async move {
        let result =
            authenticate_as_acceptor(&mut stream_b, &KEYS, &node("b", 2), |_| Purpose::Liveness)
                .await;
        (result, stream_b.tampered)
    };
    let result = timeout(Duration::from_secs(2), async { tokio::join!(dialler, acceptor) }).await;
    let Ok(((dialler_result, tampered_a), (acceptor_result, tampered_b))) = result else {
        return outcome("late");
    };
    let (dialler_result, acceptor_result): (DiallerResult, AcceptorResult) =
        (dialler_result, acceptor_result);
    assert!(!tampered_a || dialler_result.is_err(), "the dialler accepts a tampered response");
    assert!(!tampered_b || acceptor_result.is_err(), "the acceptor accepts a tampered proof");
    if !tampered_a && !tampered_b {
        assert_eq!(dialler_result.as_ref().ok(), Some(&(node("b", 2), Purpose::Liveness)));
        assert!(acceptor_result.is_ok(), "a legitimate dialler is refused");
    }
    outcome((error_kind(dialler_result.err()), error_kind(acceptor_result.err())))
}

/// A stream that flips bits in some of the bytes that are read from it.
struct TamperedStream {
    stream: DuplexStream,
    /// The distance to each flip, and its bits. The next flip is last, and counts from the current position.
    flips: Vec<(usize, u8)>,
    tampered: bool,
}

impl TamperedStream {
    fn new(stream: DuplexStream, flips: &[u8]) -> Self {
        let pairs = flips.chunks_exact(2).map(|pair| (usize::from(pair[0]), pair[1]));
        Self { stream, flips: pairs.rev().collect(), tampered: false }
    }
}

impl AsyncRead for TamperedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        for byte in &mut buffer.filled_mut()[before..] {
            let mut flipped = 0;
            while let Some((0, bits)) = self.flips.last().copied() {
                flipped ^= bits;
                self.flips.pop();
            }
            *byte ^= flipped;
            self.tampered |= flipped != 0;
            if let Some((distance, _)) = self.flips.last_mut() {
                *distance -= 1;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TamperedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let forged_dialler = [
        &[UNAUTHENTICATED, 1][..],
        &[7; 32],
        &[0; 16],
        &[1, b'b'],
        &[0; 16],
        &[1, b'a'],
        &[1],
        &[9; 32],
    ];
    let long_name = [&[UNAUTHENTICATED, 1][..], &[7; 32], &[0; 16], &[65], &[b'x'; 65]];
    let forged_acceptor = [
        &[UNAUTHENTICATED][..],
        b"lifelin\x01",
        &[7; 32],
        &[1],
        &[0; 16],
        &[1, b'b'],
        &[1],
        &[9; 32],
    ];
    let others: [&[u8]; 5] = [
        b"\0HTTP/1.1 400 Bad Request\r\n\r\n",
        &[TO_ACCEPTOR],
        &[TO_ACCEPTOR, 0, 3],
        &[2, 9, 1],
        &[2, 60, 255],
    ];
    let others = others.map(<[u8]>::to_vec);
    [vec![forged_dialler.concat(), long_name.concat(), forged_acceptor.concat()], others.into()]
        .concat()
}
