//! What a client had received when its reader was closed.
use xxhash_rust::xxh3::xxh3_64;

use super::InboxReader;
use super::multiset::Multiset;
use crate::bridge::is_from_php;
use crate::bridge::text::to_exact_message;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::Publication;

/// All messages up to a position, and some later ones that the client got as direct copies.
#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) position: Option<Position>,
    seen: Multiset,
}

impl InboxReader {
    /// Whether the owner knows of all messages that the client was sent.
    pub(crate) fn is_settled(&self) -> bool {
        self.sent_direct.is_empty() && self.receipt.sent.is_none_or(|it| self.receipt.is_stored(it))
    }

    pub(crate) fn received(&self, has_confirmed_all: bool) -> Received {
        if !has_confirmed_all {
            return Received { position: self.receipt.confirmed(), seen: Multiset::default() };
        }

        let mut seen = self.sent_direct.clone();
        for hash in self.sent_ahead.hashes() {
            seen.insert(hash);
        }
        Received { position: self.receipt.sent, seen }
    }
}

impl Received {
    pub(crate) fn seen(&self) -> Vec<u64> {
        self.seen.hashes().collect()
    }

    /// The position, if reading the inbox may advance it.
    pub(crate) fn position_before_seen(&self) -> Option<Position> {
        if self.seen.is_empty() { None } else { self.position }
    }

    /// Advances through the next page, up to the first message that the client didn't get.
    pub(crate) fn read(&mut self, page: &[Publication]) {
        for publication in page {
            let message = &publication.message;
            if !is_from_php(message) || !self.seen.remove(xxh3_64(&to_exact_message(message))) {
                self.seen = Multiset::default();
                return;
            }
            self.position = Some(publication.position());
        }
    }
}
