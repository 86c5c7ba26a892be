//! The readers of `GET /api/tail` on this node. The requester passes deliveries to them.
use std::collections::HashMap;
use std::sync::Mutex;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::encode;
use super::error::ApiError;
use orbweb_delivery::event::{Delivery, DeliveryBody};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{ClientId, Epoch, StreamEpoch};
use orbweb_protocol::message::Publication;
use orbweb_runtime::tasks::lock;

/// Maximum number of readers per node. One operator needs only a few.
const TAILS_MAX: usize = 64;

/// The tail readers of a node, by channel.
#[derive(Debug, Default)]
pub(super) struct Tails(Mutex<HashMap<Channel, Vec<TailReader>>>);

#[derive(Debug)]
pub(super) struct TailReader {
    pub(super) client: ClientId,
    pub(super) lines: mpsc::Sender<Bytes>,
}

impl Tails {
    /// Passes a delivery to the readers of its channel. A reader whose queue is full is dropped.
    pub(super) fn deliver(&self, delivery: &Delivery) {
        let mut tails = lock(&self.0);
        match &delivery.body {
            DeliveryBody::Publication { message, position, .. } => {
                let Some(readers) = tails.get_mut(&delivery.channel) else { return };
                let no_epoch = StreamEpoch { epoch: Epoch::NONE, index: 0 };
                let (epoch, offset) = position.map_or((no_epoch, 0), |it| (it.epoch, it.offset));
                let publication = Publication { epoch, offset, message: message.clone() };
                let line = Bytes::from(encode::publication_line(&publication));
                readers.retain(|reader| reader.lines.try_send(line.clone()).is_ok());
            }
            DeliveryBody::StreamLost => drop(tails.remove(&delivery.channel)),
            _ => {}
        }
    }

    /// Closes all tails. Called when messages were lost and it is unknown which.
    pub(super) fn close_all(&self) {
        lock(&self.0).clear();
    }

    pub(super) fn register(&self, channel: &Channel, reader: TailReader) -> Result<(), ApiError> {
        let mut tails = lock(&self.0);
        if tails.values().map(Vec::len).sum::<usize>() >= TAILS_MAX {
            return Err(ApiError::LimitExceeded(format!(
                "this node already has the maximum of {TAILS_MAX} `tail` readers"
            )));
        }
        tails.entry(channel.clone()).or_default().push(reader);
        Ok(())
    }

    pub(super) fn unregister(&self, channel: &Channel, client: ClientId) {
        let mut tails = lock(&self.0);
        if let Some(readers) = tails.get_mut(channel) {
            readers.retain(|reader| reader.client != client);
            if readers.is_empty() {
                tails.remove(channel);
            }
        }
    }
}
