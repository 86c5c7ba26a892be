//! Large replies, encoded in two parts. The prefix contains the request id of one client. The suffix is the same for
//! all clients with the same request, so it is encoded once and shared.
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::{ClientInfo, Publication};

use super::Format;
use super::json::{self, Object};
use super::protobuf::{self, Encoder};
use super::reply::{PublicationFields, write_publications};
use super::writer::{Writer, client_info, field};

/// The field numbers of the results in a Protobuf reply.
const PRESENCE: u32 = 9;
const HISTORY: u32 = 11;

impl Format {
    /// Appends the prefix of a presence reply to a frame. `suffix_len` is the length of the suffix.
    pub fn write_presence_prefix(self, frame: &mut Vec<u8>, id: u32, suffix_len: usize) {
        match self {
            Self::Json => drop(begin_json_reply(frame, id)),
            Self::Protobuf => protobuf::write_reply_prefix(frame, id, PRESENCE, &[], suffix_len),
        }
    }

    /// Encodes the suffix for [`Self::write_presence_prefix`]: the subscribed clients.
    pub fn presence_suffix(self, clients: &[ClientInfo]) -> Vec<u8> {
        let mut suffix = Vec::with_capacity(ClientInfo::reply_capacity(clients));
        match self {
            Self::Json => {
                suffix.extend_from_slice(b",\"presence\":{\"presence\":");
                json::object(&mut suffix, |object| {
                    for info in clients {
                        object.field(&info.client.to_string());
                        object.nest(|object| client_info(object, info));
                    }
                });
                suffix.extend_from_slice(b"}}");
            }
            Self::Protobuf => {
                for info in clients {
                    Encoder(&mut suffix).message(field("presence", 1), |entry| {
                        entry.display(field("key", 1), info.client);
                        entry.message(field("value", 2), |value| client_info(value, info));
                    });
                }
            }
        }
        suffix
    }

    /// Appends the prefix of a history reply to a frame. `position` is the stream's last position, and `suffix_len` is
    /// the length of the suffix.
    pub fn write_history_prefix(
        self,
        frame: &mut Vec<u8>,
        id: u32,
        position: Position,
        suffix_len: usize,
    ) {
        match self {
            Self::Json => {
                let mut reply = begin_json_reply(frame, id);
                write_latest_position(&mut Object::open(reply.field("history")), position);
            }
            Self::Protobuf => {
                let mut first_fields = Vec::with_capacity(64);
                write_latest_position(&mut Encoder(&mut first_fields), position);
                protobuf::write_reply_prefix(frame, id, HISTORY, &first_fields, suffix_len);
            }
        }
    }

    /// Encodes the suffix for [`Self::write_history_prefix`]: the publications, in the requested order.
    pub fn history_suffix(self, publications: &[Publication]) -> Vec<u8> {
        let mut suffix = Vec::with_capacity(Publication::reply_capacity(publications));
        match self {
            Self::Json => {
                Object::resume(&mut suffix).list(
                    "publications",
                    publications,
                    |writer, publication| {
                        PublicationFields::from(publication).write(writer);
                    },
                );
                suffix.extend_from_slice(b"}}");
            }
            Self::Protobuf => write_publications(&mut Encoder(&mut suffix), 1, publications),
        }
        suffix
    }
}

fn begin_json_reply(frame: &mut Vec<u8>, id: u32) -> Object<'_> {
    if !frame.is_empty() {
        frame.push(b'\n');
    }
    let mut reply = Object::open(frame);
    reply.number(field("id", 1), u64::from(id));
    reply
}

fn write_latest_position<W: Writer>(writer: &mut W, position: Position) {
    writer.display(field("epoch", 2), position.epoch);
    writer.number(field("offset", 3), position.offset);
}
