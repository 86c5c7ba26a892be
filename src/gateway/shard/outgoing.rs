//! A push on its way to many clients.
use std::cell::OnceCell;
use std::sync::Arc;

use bytes::Bytes;

use crate::gateway::dialect::Dialect;
use crate::gateway::session::Session;
use crate::gateway::wire::Wire;
use crate::gateway::ws::{payload, text};
use crate::mailbox::Frames;
use crate::protocol::client::{Content, Format, PublicationFields, Push, changes};
use crate::protocol::ids::ClientId;
use crate::protocol::message::Message;

/// Bytes that most pushes have beside channel and data.
const FIELDS_BYTES: usize = 256;
/// The place of the changes among the frames that shards share. Before it, each kind of content has a place for
/// each wire.
const CHANGES: usize = 3 * Wire::COUNT;
/// The place of the frame for clients that speak another protocol.
const TRANSLATED: usize = CHANGES + 1;
const _: () = assert!(TRANSLATED < Frames::PLACES);

/// A push that is encoded and framed when the first client needs it, and once for all that need the same, on
/// whichever shard they are.
#[derive(Debug)]
pub(super) struct Outgoing<'a> {
    push: Push<'a>,
    /// Roughly how long a message will be.
    bytes: usize,
    shared: Option<&'a Frames>,
    plain: Forms,
    kept: OnceCell<Box<DeltaForms>>,
    translated: OnceCell<Translated>,
}

/// The same push for clients that speak another protocol.
#[derive(Debug)]
struct Translated {
    /// Empty if they don't get it.
    frame: Bytes,
    /// The connection that doesn't get it.
    except: Option<ClientId>,
}

/// The same push for clients that keep the payload until the next one comes.
#[derive(Debug, Default)]
struct DeltaForms {
    whole: Forms,
    /// The changes since the last one; empty if they are no shorter than the payload.
    changes: OnceCell<Bytes>,
    changed: Forms,
}

/// A push in every form that a client of this shard has needed.
#[derive(Debug, Default)]
struct Forms {
    /// JSON over WebSocket, which nearly all clients get. Other frames with JSON are made of it.
    text: OnceCell<Bytes>,
    /// Apart, because few pushes need any of it.
    others: OnceCell<Box<Others>>,
}

#[derive(Debug, Default)]
struct Others {
    /// The message in Protobuf.
    binary: OnceCell<Vec<u8>>,
    /// By wire.
    frames: [OnceCell<Bytes>; Wire::COUNT],
}

impl Forms {
    /// `bytes`: roughly how long the message will be. `shared`: the frames of other shards, and the place there
    /// of the first wire.
    fn frame(
        &self,
        push: &Push<'_>,
        bytes: usize,
        wire: Wire,
        (shared, place): (Option<&Frames>, usize),
    ) -> &Bytes {
        let message = |format: Format| {
            let mut message = Vec::with_capacity(bytes);
            format.push(&mut message, push);
            message
        };
        let text = || {
            let make = || Wire::Text.frame(&message(Format::Json));
            self.text.get_or_init(|| take(shared, place + Wire::Text as usize, make))
        };
        if wire == Wire::Text {
            return text();
        }
        let Others { binary, frames } = &**self.others.get_or_init(Box::default);
        let make = || match wire.format() {
            // The usual frame has the message in it.
            Format::Json => wire.frame(payload(text())),
            Format::Protobuf => wire.frame(binary.get_or_init(|| message(Format::Protobuf))),
        };
        frames[wire as usize].get_or_init(|| take(shared, place + wire as usize, make))
    }
}

/// Takes bytes that other shards may need, too, or makes them.
fn take(shared: Option<&Frames>, place: usize, make: impl FnOnce() -> Bytes) -> Bytes {
    match shared {
        Some(frames) => frames.take(place, make),
        None => make(),
    }
}

impl<'a> Outgoing<'a> {
    /// `payload`: the bytes of the payload and the channel's name.
    pub(super) fn new(push: Push<'a>, payload: usize) -> Self {
        let bytes = payload + FIELDS_BYTES;
        Self {
            push,
            bytes,
            shared: None,
            plain: Forms::default(),
            kept: OnceCell::new(),
            translated: OnceCell::new(),
        }
    }

    /// The same push, whose frames other shards need, too. Only for one push of a delivery: the others are rare,
    /// such as that which tells a new epoch, and each shard makes its own.
    pub(super) fn shared(self, frames: Option<&'a Frames>) -> Self {
        Self { shared: frames, ..self }
    }

    /// The message, if the push is a publication.
    pub(super) fn message(&self) -> Option<&'a Message> {
        match &self.push {
            Push::Publication { publication, .. } => Some(publication.message),
            _ => None,
        }
    }

    /// The frame for clients with this wire.
    pub(super) fn on(&self, wire: Wire) -> &Bytes {
        self.plain.frame(&self.push, self.bytes, wire, (self.shared, 0))
    }

    /// The frame for a client that speaks another protocol; `None` if it doesn't get the push. The first such client has
    /// it translated. The sessions of the others are read only if some connection doesn't get it.
    pub(super) fn translated(&self, session: &Session) -> Option<&Bytes> {
        let Translated { frame, except } = match self.translated.get() {
            Some(translated) => translated,
            None => {
                let dialect = session.dialect.as_deref()?;
                self.translated.get_or_init(|| self.translate(dialect))
            }
        };
        let gets_it = except.is_none_or(|except| except != session.info.client);
        (gets_it && !frame.is_empty()).then_some(frame)
    }

    fn translate(&self, dialect: &dyn Dialect) -> Translated {
        let make = || match &self.push {
            // These clients know no positions.
            Push::Subscribe { .. } => Bytes::new(),
            push => Some(dialect.push(push))
                .filter(|it| !it.is_empty())
                .map_or_else(Bytes::new, |it| text(&it)),
        };
        let except = self.message().and_then(|message| dialect.except(message));
        Translated { frame: take(self.shared, TRANSLATED, make), except }
    }

    /// The frame for clients that keep the payload, and have kept that of `last`. Of all clients that get this
    /// push, those that have kept one have kept the same.
    pub(super) fn on_top_of(&self, last: Option<&Arc<Message>>, wire: Wire) -> &Bytes {
        let Push::Publication { channel, publication } = self.push else { return self.on(wire) };
        let kept = self.kept.get_or_init(Box::default);
        let shared = self.shared.filter(|frames| last.is_none_or(|last| frames.follow(last)));
        let changed = last.map(|last| {
            let make = || changes(&last.data, &publication.message.data).unwrap_or_default().into();
            &**kept.changes.get_or_init(|| take(shared, CHANGES, make))
        });
        let (forms, content, place) = match changed {
            Some(changes) if !changes.is_empty() => {
                (&kept.changed, Content::Changed(changes), 2 * Wire::COUNT)
            }
            _ => (&kept.whole, Content::Kept, Wire::COUNT),
        };
        let publication = PublicationFields { content, ..publication };
        let push = Push::Publication { channel, publication };
        forms.frame(&push, self.bytes, wire, (shared, place))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::wire::ALL;

    fn message(words: usize, price: u32) -> Arc<Message> {
        let text = format!("{{\"share\":\"{}\",\"price\":{price}}}", "a long name ".repeat(words));
        Arc::new(Message { data: text.into(), ..Message::default() })
    }

    /// The frames of a publication for all kinds of clients of one shard.
    fn frames(shared: Option<&Frames>, message: &Message, last: &Arc<Message>) -> Vec<Bytes> {
        let publication =
            PublicationFields { message, offset: 7, epoch: None, content: Content::Plain };
        let push = Push::Publication { channel: "prices", publication };
        let push = Outgoing::new(push, message.data.len()).shared(shared);
        let kinds =
            |wire| [push.on(wire), push.on_top_of(None, wire), push.on_top_of(Some(last), wire)];
        ALL.into_iter().flat_map(kinds).cloned().collect()
    }

    #[test]
    fn shards_that_share_frames_send_what_each_would_make_itself() {
        let (last, next, shared) = (message(60, 99), message(60, 100), Frames::default());
        let own = frames(None, &next, &last);
        for _ in 0..2 {
            assert_eq!(frames(Some(&shared), &next, &last), own);
        }
        let other = message(50, 99);
        assert_ne!(frames(None, &next, &other), own);
        assert_eq!(frames(Some(&shared), &next, &other), frames(None, &next, &other));
    }

    #[test]
    fn each_wire_has_the_whole_message_however_long() {
        for words in [1, 20, 6000] {
            let message = message(words, 7);
            let push = || {
                let content = Content::Plain;
                let publication =
                    PublicationFields { message: &message, offset: 7, epoch: None, content };
                Push::Publication { channel: "prices", publication }
            };
            for wire in ALL {
                let mut encoded = Vec::new();
                wire.format().push(&mut encoded, &push());
                let outgoing = Outgoing::new(push(), message.data.len());
                assert_eq!(*outgoing.on(wire), wire.frame(&encoded), "{wire:?}, {words} words");
            }
        }
    }
}
