//! A format-independent writer for messages to clients. Each field has both its JSON name and its Protobuf number. As
//! the protocol specifies, empty and zero values are omitted.
use std::fmt::Display;

use orbweb_protocol::message::ClientInfo;

/// A field: its name in JSON and its number in Protobuf.
#[derive(Clone, Copy)]
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) number: u32,
}

pub(super) const fn field(name: &'static str, number: u32) -> Field {
    Field { name, number }
}

/// A message being written.
pub(super) trait Writer {
    fn string(&mut self, field: Field, value: &str);

    /// Writes a string that needs no escaping, such as an id. It is written even if it is empty.
    fn display(&mut self, field: Field, value: impl Display);

    fn number(&mut self, field: Field, value: u64);

    /// Writes a number even if it is 0, because JavaScript applications read it directly.
    fn required_number(&mut self, field: Field, value: u64);

    /// Writes a boolean field if it is true.
    fn flag(&mut self, field: Field, value: bool);

    /// Writes a payload, as [`orbweb_protocol::payload`] describes it.
    fn payload(&mut self, field: Field, value: &[u8]);

    /// Writes a delta or its base payload: as a string in JSON, and as bytes in Protobuf.
    fn delta_payload(&mut self, field: Field, value: &[u8]);

    /// Writes a nested message, even if it has no fields.
    fn message(&mut self, field: Field, write: impl FnOnce(&mut Self));

    /// Writes a repeated field of nested messages.
    fn messages<T>(&mut self, field: Field, items: &[T], write: impl Fn(&mut Self, &T));

    /// Writes a map from untrusted keys to messages.
    fn message_map<'n, T>(
        &mut self,
        field: Field,
        entries: impl ExactSizeIterator<Item = (&'n str, T)>,
        write: impl Fn(&mut Self, T),
    );

    /// Writes a map from untrusted keys to strings.
    fn string_map<'n>(
        &mut self,
        field: Field,
        entries: impl ExactSizeIterator<Item = (&'n String, &'n String)>,
    );
}

/// Writes the fields of a client in presence, join, leave and publications.
pub(super) fn client_info(writer: &mut impl Writer, info: &ClientInfo) {
    writer.string(field("user", 1), &info.user);
    writer.display(field("client", 2), info.client);
    writer.payload(field("conn_info", 3), &info.conn_info);
    writer.payload(field("chan_info", 4), &info.chan_info);
}
