//! Encodes a push lazily, once for all clients that need the same frame.
use std::borrow::Cow;
use std::cell::OnceCell;
use std::sync::Arc;

use bytes::Bytes;

use crate::dialect::Dialect;
use crate::dialect::client::{encode_skipped, encode_with_position};
use crate::scratch::ScratchBuffer;
use crate::session::Session;
use crate::wire::WireFormat;
use crate::ws::{payload, text};
use orbweb_centrifuge::{Content, Format, PublicationFields, Push, compute_delta};
use orbweb_client::mailbox::FrameCache;
use orbweb_protocol::ids::ClientId;
use orbweb_protocol::message::Message;

/// The typical size of a push without its channel name and data.
const FIELDS_BYTES: usize = 256;
/// The index of the delta in the frame cache that shards share. The entries before it hold one frame for each kind of
/// content and each transport.
const DELTA_INDEX: usize = 3 * WireFormat::COUNT;
/// The index of the frame for clients that use a dialect.
const TRANSLATED_INDEX: usize = DELTA_INDEX + 1;
/// The index of the frames for those of them that resume.
const RESUMING_INDEX: usize = TRANSLATED_INDEX + 1;
const _: () = assert!(RESUMING_INDEX < FrameCache::CAPACITY);

/// A push that is encoded and framed when the first client needs it. All clients that need the same frame share it,
/// across shards.
#[derive(Debug)]
pub(super) struct OutgoingPush<'a> {
    push: Push<'a>,
    /// The approximate size of the encoded message.
    size_hint: usize,
    shared: Option<&'a FrameCache>,
    /// The frames for clients without delta compression or a dialect.
    plain: Encodings,
    delta: OnceCell<Box<DeltaEncodings>>,
    translated: OnceCell<Box<Translated>>,
}

/// The push for clients that use a dialect.
#[derive(Debug, Default)]
struct Translated {
    /// The connection to exclude.
    except: Option<ClientId>,
    /// For clients that don't resume. Each of the three frames is empty if the dialect has no such push.
    plain: OnceCell<Bytes>,
    /// For clients that resume.
    with_position: OnceCell<Bytes>,
    /// For the excluded client, if it resumes.
    skipped: OnceCell<Bytes>,
}

/// The push for clients that use delta compression.
#[derive(Debug, Default)]
struct DeltaEncodings {
    full_frames: Encodings,
    /// The delta against the previous payload; empty if it is no smaller than the payload.
    delta: OnceCell<Bytes>,
    delta_frames: Encodings,
}

/// The encodings of a push that this shard's clients have needed so far.
#[derive(Debug, Default)]
struct Encodings {
    /// JSON over WebSocket, which nearly all clients use. The other JSON frames are derived from it.
    text: OnceCell<Bytes>,
    /// Boxed, because few pushes need other encodings.
    others: OnceCell<Box<OtherEncodings>>,
}

#[derive(Debug, Default)]
struct OtherEncodings {
    /// The message in Protobuf.
    binary: OnceCell<ScratchBuffer>,
    /// One frame for each transport.
    frames: [OnceCell<Bytes>; WireFormat::COUNT],
}

impl Encodings {
    /// Returns the frame for a transport, and encodes it on first use. `shared` is the frame cache of all shards, and
    /// `index` is the position of the first transport in it.
    fn frame(
        &self,
        push: &Push<'_>,
        size_hint: usize,
        wire: WireFormat,
        shared: Option<&FrameCache>,
        index: usize,
    ) -> &Bytes {
        let message = |format: Format| {
            let mut message = ScratchBuffer::default();
            message.reserve(size_hint);
            format.push(&mut message, push);
            message
        };
        let text = || {
            let make = || WireFormat::Text.frame(&message(Format::Json));
            self.text.get_or_init(|| {
                get_or_encode_shared(shared, index + WireFormat::Text as usize, make)
            })
        };
        if wire == WireFormat::Text {
            return text();
        }
        let OtherEncodings { binary, frames } = &**self.others.get_or_init(Box::default);
        let make = || match wire.format() {
            // Reuse the message inside the WebSocket text frame.
            Format::Json => wire.frame(payload(text())),
            Format::Protobuf => wire.frame(binary.get_or_init(|| message(Format::Protobuf))),
        };
        frames[wire as usize]
            .get_or_init(|| get_or_encode_shared(shared, index + wire as usize, make))
    }
}

/// Frames the messages that a dialect has encoded.
fn dialect_frames(messages: &[u8]) -> Bytes {
    match messages {
        [] => Bytes::new(),
        _ if messages.contains(&b'\n') => WireFormat::Dialect.frames(messages),
        _ => text(messages),
    }
}

/// Gets bytes from the cache that shards share, or builds them.
fn get_or_encode_shared(
    shared: Option<&FrameCache>,
    index: usize,
    make: impl FnOnce() -> Bytes,
) -> Bytes {
    match shared {
        Some(frames) => frames.get_or_encode(index, make),
        None => make(),
    }
}

impl<'a> OutgoingPush<'a> {
    /// `payload_len` is the combined size of the payload and the channel name.
    pub(super) fn new(push: Push<'a>, payload_len: usize) -> Self {
        let size_hint = payload_len + FIELDS_BYTES;
        Self {
            push,
            size_hint,
            shared: None,
            plain: Encodings::default(),
            delta: OnceCell::new(),
            translated: OnceCell::new(),
        }
    }

    /// Shares the frames of this push with other shards. Only one push per delivery may do so. The others, such as the
    /// one that announces a new epoch, are rare, and each shard encodes its own.
    pub(super) fn shared(self, frames: Option<&'a FrameCache>) -> Self {
        Self { shared: frames, ..self }
    }

    /// The message, if the push is a publication.
    pub(super) fn message(&self) -> Option<&'a Message> {
        match &self.push {
            Push::Publication { publication, .. } => Some(publication.message),
            _ => None,
        }
    }

    /// The frame for clients that use this transport.
    pub(super) fn frame(&self, wire: WireFormat) -> &Bytes {
        self.plain.frame(&self.push, self.size_hint, wire, self.shared, 0)
    }

    /// The frames for a client that uses a dialect; `None` if it gets nothing. The first client that needs them triggers
    /// the translation.
    pub(super) fn translated(&self, session: &Session) -> Option<Cow<'_, Bytes>> {
        let client = session.dialect.as_deref()?;
        if let Push::Subscribe { channel, result } = &self.push
            && client.resumes()
        {
            let frames = dialect_frames(&client.encode_position(channel, result.position?));
            return (!frames.is_empty()).then_some(Cow::Owned(frames));
        }

        let dialect: &dyn Dialect = &**client;
        let translated = self.translated.get_or_init(|| {
            let except = self.message().and_then(|message| dialect.excluded_client(message));
            Box::new(Translated { except, ..Translated::default() })
        });
        let is_excluded =
            translated.except.is_some_and(|it| it == session.info.client || client.has_had(it));

        let frames = match (client.resumes(), is_excluded) {
            (false, true) => return None,
            (false, false) => translated.plain.get_or_init(|| {
                let make = || dialect_frames(&dialect.encode_push(&self.push));
                get_or_encode_shared(self.shared, TRANSLATED_INDEX, make)
            }),
            (true, false) => translated.with_position.get_or_init(|| {
                let make = || dialect_frames(&encode_with_position(dialect, &self.push));
                get_or_encode_shared(self.shared, RESUMING_INDEX, make)
            }),
            (true, true) => translated
                .skipped
                .get_or_init(|| dialect_frames(&encode_skipped(dialect, &self.push))),
        };
        (!frames.is_empty()).then_some(Cow::Borrowed(frames))
    }

    /// The frame for delta subscribers whose previous payload is `base`. All recipients of this push that have a base
    /// have the same one.
    pub(super) fn delta_frame(&self, base: Option<&Arc<Message>>, wire: WireFormat) -> &Bytes {
        let Push::Publication { channel, publication } = self.push else { return self.frame(wire) };
        let cache = self.delta.get_or_init(Box::default);
        let shared =
            self.shared.filter(|frames| base.is_none_or(|base| frames.shares_delta_base(base)));
        let delta = base.map(|base| {
            let make =
                || compute_delta(&base.data, &publication.message.data).unwrap_or_default().into();
            &**cache.delta.get_or_init(|| get_or_encode_shared(shared, DELTA_INDEX, make))
        });
        let (encodings, content, index) = match delta {
            Some(delta_bytes) if !delta_bytes.is_empty() => {
                (&cache.delta_frames, Content::Delta(delta_bytes), 2 * WireFormat::COUNT)
            }
            _ => (&cache.full_frames, Content::DeltaBase, WireFormat::COUNT),
        };
        let publication = PublicationFields { content, ..publication };
        let push = Push::Publication { channel, publication };
        encodings.frame(&push, self.size_hint, wire, shared, index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::ALL;

    fn message(words: usize, price: u32) -> Arc<Message> {
        let text = format!("{{\"share\":\"{}\",\"price\":{price}}}", "a long name ".repeat(words));
        Arc::new(Message { data: text.into(), ..Message::default() })
    }

    /// The frames of a publication for all kinds of clients of one shard.
    fn frames(shared: Option<&FrameCache>, message: &Message, base: &Arc<Message>) -> Vec<Bytes> {
        let publication =
            PublicationFields { message, offset: 7, epoch: None, content: Content::Full };
        let push = Push::Publication { channel: "prices", publication };
        let push = OutgoingPush::new(push, message.data.len()).shared(shared);
        let kinds = |wire| {
            [push.frame(wire), push.delta_frame(None, wire), push.delta_frame(Some(base), wire)]
        };
        ALL.into_iter().flat_map(kinds).cloned().collect()
    }

    #[test]
    fn shared_frames_equal_those_that_each_shard_would_encode() {
        let (base, next, shared) = (message(60, 99), message(60, 100), FrameCache::default());
        let own = frames(None, &next, &base);
        for _ in 0..2 {
            assert_eq!(frames(Some(&shared), &next, &base), own);
        }
        let other = message(50, 99);
        assert_ne!(frames(None, &next, &other), own);
        assert_eq!(frames(Some(&shared), &next, &other), frames(None, &next, &other));
    }

    #[test]
    fn every_transport_frames_the_complete_message_at_any_size() {
        for words in [1, 20, 6000] {
            let message = message(words, 7);
            let push = || {
                let content = Content::Full;
                let publication =
                    PublicationFields { message: &message, offset: 7, epoch: None, content };
                Push::Publication { channel: "prices", publication }
            };
            for wire in ALL {
                let mut encoded = Vec::new();
                wire.format().push(&mut encoded, &push());
                let outgoing = OutgoingPush::new(push(), message.data.len());
                assert_eq!(*outgoing.frame(wire), wire.frame(&encoded), "{wire:?}, {words} words");
            }
        }
    }
}
