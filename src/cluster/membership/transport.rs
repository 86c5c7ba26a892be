//! The chitchat transport: two channels that the node connects to its links. Sending never blocks, and messages that
//! can't be decoded are dropped.
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable, Serializable};
use tokio::sync::{Mutex, mpsc};

use super::GossipMessage;

/// Maximum size of a gossip message in bytes. Chitchat's own messages are below 64 KiB.
pub const MESSAGE_BYTES_MAX: usize = 128 * 1024;

/// Opens chitchat sockets over one pair of channels. A restarted chitchat uses the same pair.
#[derive(Clone, Debug)]
pub struct ChannelTransport {
    gossip_out: mpsc::Sender<GossipMessage>,
    gossip_in: Arc<Mutex<mpsc::Receiver<GossipMessage>>>,
}

impl ChannelTransport {
    pub(super) fn new(
        gossip_out: mpsc::Sender<GossipMessage>,
        gossip_in: mpsc::Receiver<GossipMessage>,
    ) -> Self {
        Self { gossip_out, gossip_in: Arc::new(Mutex::new(gossip_in)) }
    }

    /// Whether the channel from the links is closed.
    pub(super) async fn is_closed(&self) -> bool {
        self.gossip_in.lock().await.is_closed()
    }
}

#[async_trait]
impl Transport for ChannelTransport {
    async fn open(&self, _listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        Ok(Box::new(self.clone()))
    }
}

#[async_trait]
impl Socket for ChannelTransport {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        // A third of a stable cluster's messages are these. They carry no heartbeat, and nobody waits for them.
        if matches!(&message, ChitchatMessage::Ack { delta } if *delta == Default::default()) {
            return Ok(());
        }

        // A full queue drops the message; gossip repeats it in a later round.
        let _ = self.gossip_out.try_send((to, message.serialize_to_vec().into()));
        Ok(())
    }

    /// Cancel-safe: there is no await between receiving a message and returning it.
    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let mut gossip_in = self.gossip_in.lock().await;
        loop {
            let (from, bytes) =
                gossip_in.recv().await.context("the gossip channel from the links is closed")?;
            if bytes.len() > MESSAGE_BYTES_MAX {
                tracing::debug!(%from, bytes = bytes.len(), "gossip.oversized");
                continue;
            }
            match ChitchatMessage::deserialize(&mut &bytes[..]) {
                Ok(message) => return Ok((from, message)),
                Err(error) => tracing::debug!(%from, %error, "gossip.unreadable"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_acknowledgement_without_changes_is_not_sent() {
        let (gossip_out, mut sent) = mpsc::channel(2);
        let mut transport = ChannelTransport::new(gossip_out, mpsc::channel(1).1);
        let peer = SocketAddr::from(([127, 0, 0, 1], 7400));
        let reply =
            || ChitchatMessage::SynAck { digest: Default::default(), delta: Default::default() };

        for message in [ChitchatMessage::Ack { delta: Default::default() }, reply()] {
            transport.send(peer, message).await.expect("sending never fails");
        }

        assert_eq!(sent.try_recv(), Ok((peer, reply().serialize_to_vec().into())));
    }
}
