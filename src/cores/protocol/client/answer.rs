//! Long answers, encoded in two parts. The beginning names the request of one client. The end is the same for
//! all clients that ask the same, so it is encoded once and shared.
use crate::protocol::ids::Position;
use crate::protocol::message::{ClientInfo, Publication};

use super::Format;
use super::json::{self, Object};
use super::protobuf::{self, Encoder};
use super::reply::{PublicationFields, write_publications};
use super::writer::{Writer, client_info};

/// The numbers of the results in a Protobuf reply.
const PRESENCE: u32 = 9;
const HISTORY: u32 = 11;

impl Format {
    /// Appends the beginning of a presence reply to the messages of a frame. `end` is the length of the rest.
    pub fn begin_presence(self, frame: &mut Vec<u8>, id: u32, end: usize) {
        match self {
            Self::Json => drop(begin(frame, id)),
            Self::Protobuf => protobuf::begin(frame, id, PRESENCE, &[], end),
        }
    }

    /// The rest behind [`Self::begin_presence`]: the clients that are subscribed.
    pub fn end_presence(self, clients: &[ClientInfo]) -> Vec<u8> {
        let mut end = Vec::with_capacity(ClientInfo::room_for(clients));
        match self {
            Self::Json => {
                end.extend_from_slice(b",\"presence\":{\"presence\":");
                json::object(&mut end, |object| {
                    for info in clients {
                        object.field(&info.client.to_string());
                        object.nest(|object| client_info(object, info));
                    }
                });
                end.extend_from_slice(b"}}");
            }
            Self::Protobuf => {
                for info in clients {
                    Encoder(&mut end).message(("presence", 1), |entry| {
                        entry.display(("key", 1), info.client);
                        entry.message(("value", 2), |value| client_info(value, info));
                    });
                }
            }
        }
        end
    }

    /// Appends the beginning of a history reply to the messages of a frame. `position` is the stream's top, and
    /// `end` is the length of the rest.
    pub fn begin_history(self, frame: &mut Vec<u8>, id: u32, position: Position, end: usize) {
        match self {
            Self::Json => {
                let mut reply = begin(frame, id);
                write_top(&mut Object::open(reply.field("history")), position);
            }
            Self::Protobuf => {
                let mut begun = Vec::with_capacity(64);
                write_top(&mut Encoder(&mut begun), position);
                protobuf::begin(frame, id, HISTORY, &begun, end);
            }
        }
    }

    /// The rest behind [`Self::begin_history`]: the publications, in the order asked for.
    pub fn end_history(self, publications: &[Publication]) -> Vec<u8> {
        let mut end = Vec::with_capacity(Publication::room_for(publications));
        match self {
            Self::Json => {
                Object::go_on(&mut end).list("publications", publications, |to, publication| {
                    PublicationFields::from(publication).write(to);
                });
                end.extend_from_slice(b"}}");
            }
            Self::Protobuf => write_publications(&mut Encoder(&mut end), 1, publications),
        }
        end
    }
}

fn begin(frame: &mut Vec<u8>, id: u32) -> Object<'_> {
    if !frame.is_empty() {
        frame.push(b'\n');
    }
    let mut reply = Object::open(frame);
    reply.number(("id", 1), u64::from(id));
    reply
}

fn write_top<W: Writer>(to: &mut W, position: Position) {
    to.display(("epoch", 2), position.epoch);
    to.number(("offset", 3), position.offset);
}
