//! Shortcuts over TCP on loopback.
use std::collections::BTreeSet;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::lifelines::setup;
use super::*;

/// A node that wants shortcuts.
struct Hasty {
    node: Node,
    with: watch::Sender<BTreeSet<Incarnation>>,
    made: mpsc::Receiver<Shortcut>,
    _found: mpsc::Receiver<Finding>,
}

fn hasty(incarnation: u128, with: &[u128], secret: &Secret) -> Hasty {
    let (setup, door) = setup(&format!("n{incarnation}"), incarnation, secret);
    let node = setup.start();
    let (with, wanted) = watch::channel(with.iter().copied().map(Incarnation).collect());
    let (to, made) = mpsc::channel(4);
    let found = node.peers.keep_lifelines(door, Some(WantedShortcuts { with: wanted, made: to }));
    Hasty { node, with, made, _found: found.expect("a listener") }
}

/// An end of a shortcut.
struct End {
    stream: TcpStream,
    seal: ShortcutSeal,
}

impl Hasty {
    async fn shortcut(&mut self, with: &Self) -> End {
        let made = timeout(PATIENCE, self.made.recv()).await.expect("in time");
        let Shortcut { node, socket, seal } = made.expect("a shortcut");
        assert_eq!(node, with.node.id.incarnation);
        End { stream: TcpStream::from_std(socket).expect("a socket"), seal }
    }
}

impl End {
    async fn brings(&mut self, letter: &[u8], to: &mut Self) {
        let sealed = self.seal.seal(letter).expect("a letter within limits");
        assert!(letter.len() < 16 || !sealed.windows(letter.len()).any(|part| part == letter));
        let read = async {
            let mut bytes = [0; 5_000];
            loop {
                if let Some(letter) = to.seal.next_letter().expect("a letter") {
                    return letter;
                }
                let length = to.stream.read(&mut bytes).await.expect("an open connection");
                to.seal.open(&bytes[..length]).expect("what was sealed");
            }
        };
        let both = async { tokio::join!(self.stream.write_all(&sealed), read) };
        let (written, read) = timeout(PATIENCE, both).await.expect("in time");
        written.expect("an open connection");
        assert!(read == letter, "{} bytes became {}", letter.len(), read.len());
    }
}

#[tokio::test(start_paused = true)]
async fn letters_of_any_length_cross_a_shortcut_both_ways() {
    let secret = Secret::generate();
    let (mut a, mut b) = (hasty(1, &[2], &secret), hasty(2, &[1], &secret));
    link(&mut a.node, &mut b.node).await;
    let (mut one, mut other) = (a.shortcut(&b).await, b.shortcut(&a).await);
    for length in [0, 1, 4_096, 70_000, 1_000_000, 3] {
        let letter: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
        one.brings(&letter, &mut other).await;
        other.brings(&letter, &mut one).await;
    }
    assert!(one.seal.seal(&vec![0; FRAME_BYTES_MAX + 1]).is_err());
    assert_eq!((a.node.peers.stats().shortcuts, b.node.peers.stats().shortcuts), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_shortcut_that_ends_is_made_anew() {
    let secret = Secret::generate();
    let (mut a, mut b) = (hasty(1, &[2], &secret), hasty(2, &[1], &secret));
    link(&mut a.node, &mut b.node).await;
    for _ in 0..2 {
        // Both ends were let go: the first by its holder, the second when its holder read the end.
        let (one, mut other) = (a.shortcut(&b).await, b.shortcut(&a).await);
        drop(one);
        assert_eq!(other.stream.read(&mut [0; 64]).await.expect("an end"), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn both_nodes_must_want_a_shortcut() {
    let secret = Secret::generate();
    let (mut a, mut b) = (hasty(1, &[2], &secret), hasty(2, &[3], &secret));
    link(&mut a.node, &mut b.node).await;
    a.node.quiet().await;
    assert!(a.made.try_recv().is_err() && b.made.try_recv().is_err());
    b.with.send_replace([Incarnation(1)].into());
    let (mut one, mut other) = (a.shortcut(&b).await, b.shortcut(&a).await);
    one.brings(b"at last", &mut other).await;
}
