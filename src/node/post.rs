//! Post between nodes: brings commands to the node that holds their client's connection, and passes on its
//! answers. Nodes that serve applications of GatewayWorker also write to each other by it.
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::bus::Bus;
use crate::gateway::{Courier, Letterbox, PostedCommands};
use crate::gatewayworker::{Mail, Mailbox};
use crate::ownership::outlook::Outlook;
use crate::peers::{Peers, SendOutcome};
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::{Lane, PeerFrame};
use crate::tasks::lock;

/// How long another node may take to answer. It only hands the commands on.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Letters that may wait for answers.
const WAITING_MAX: usize = 8192;

/// Where letters end.
pub(super) struct Letterboxes {
    /// For clients.
    pub(super) gateway: Letterbox,
    /// `None` if this node serves no applications of GatewayWorker.
    pub(super) gatewayworker: Option<Mailbox>,
    /// For messages between processes.
    pub(super) bus: Bus,
}

/// See the module.
pub(super) struct Post {
    here: Incarnation,
    peers: Option<Peers>,
    outlook: Arc<ArcSwap<Outlook>>,
    waiting: Mutex<BTreeMap<u64, (Incarnation, oneshot::Sender<bool>)>>,
}

impl Post {
    pub(super) fn new(
        here: Incarnation,
        peers: Option<Peers>,
        outlook: Arc<ArcSwap<Outlook>>,
    ) -> Self {
        Self { here, peers, outlook, waiting: Mutex::default() }
    }

    /// Waits for the answer to a letter that isn't sent yet; `None` if too many wait.
    fn expect(&self, from: Incarnation) -> Option<(Expected<'_>, oneshot::Receiver<bool>)> {
        let (number, (sender, answer)) = (rand::random(), oneshot::channel());
        let mut waiting = lock(&self.waiting);
        if waiting.len() >= WAITING_MAX {
            return None;
        }
        waiting.insert(number, (from, sender));
        Some((Expected { post: self, number }, answer))
    }

    /// Takes the answer of a node to a letter.
    pub(super) fn answered(&self, by: Incarnation, number: u64, taken: bool) {
        let mut waiting = lock(&self.waiting);
        if waiting.get(&number).is_some_and(|(to, _)| *to == by)
            && let Some((_, sender)) = waiting.remove(&number)
        {
            // An error means that nobody waits any more.
            let _late = sender.send(taken);
        }
    }

    /// Hands in a letter that another node has brought, and tells that node whether it was taken.
    pub(super) fn hand_in(
        &self,
        from: Incarnation,
        number: u64,
        letter: PostedCommands,
        letterboxes: &Letterboxes,
    ) {
        let Some(peers) = self.peers.clone() else { return };
        let receipt = Box::new(move |taken| {
            let frame = PeerFrame::Carried { number, taken };
            if let Err(error) = peers.send(&[from], Lane::Data, &frame) {
                tracing::error!(%error, "frame.not_encoded");
            }
        });
        (letterboxes.gateway)(letter, receipt);
    }
}

/// An answer that a caller waits for. The caller may go away at any time.
struct Expected<'a> {
    post: &'a Post,
    number: u64,
}

impl Drop for Expected<'_> {
    fn drop(&mut self) {
        lock(&self.post.waiting).remove(&self.number);
    }
}

impl Mail for Post {
    fn send(&self, to: Incarnation, letter: Bytes) -> bool {
        let sent = self
            .peers
            .as_ref()
            .map(|peers| peers.send(&[to], Lane::Data, &PeerFrame::GatewayWorker { letter }));
        match sent {
            Some(Ok(outcomes)) => outcomes.iter().all(has_left),
            Some(Err(error)) => {
                tracing::error!(%error, "frame.not_encoded");
                false
            }
            None => false,
        }
    }
}

fn has_left(outcome: &SendOutcome) -> bool {
    matches!(outcome, SendOutcome::Queued | SendOutcome::Relayed)
}

#[async_trait]
impl Courier for Post {
    fn here(&self) -> Incarnation {
        self.here
    }

    async fn carry(&self, to: Incarnation, letter: PostedCommands) -> Option<bool> {
        let outlook = self.outlook.load_full();
        let Some(peers) = self.peers.as_ref().filter(|_| outlook.lives(to)) else {
            return Some(false);
        };
        let (expected, answer) = self.expect(to)?;
        let PostedCommands { client, session, commands } = letter;
        let frame = PeerFrame::Carry { number: expected.number, client, session, commands };
        let sent = peers.send(&[to], Lane::Data, &frame);
        let sent = sent.is_ok_and(|outcomes| outcomes.iter().all(has_left));
        match sent {
            true => timeout(ANSWER_TIMEOUT, answer).await.ok().and_then(Result::ok),
            false => None,
        }
    }
}
