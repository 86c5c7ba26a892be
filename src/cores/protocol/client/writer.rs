//! The fields of messages to clients, for all formats. Each field has its JSON name and its Protobuf
//! number side by side. As the protocol does, formats leave out values that are empty or zero.
use std::fmt::Display;

use crate::protocol::message::ClientInfo;

/// A field: its name in JSON and its number in Protobuf.
pub(super) type Field = (&'static str, u32);

/// A message being written.
pub(super) trait Writer {
    fn string(&mut self, field: Field, value: &str);

    /// A text without characters that need escapes, such as an id. It is written even if it is empty.
    fn display(&mut self, field: Field, value: impl Display);

    fn number(&mut self, field: Field, value: u64);

    /// A number that JavaScript applications read as it comes, so that it is written even if it is 0.
    fn required_number(&mut self, field: Field, value: u64);

    fn flag(&mut self, field: Field, value: bool);

    /// A payload, as [`crate::protocol::payload`] describes it.
    fn payload(&mut self, field: Field, value: &[u8]);

    /// A payload, or what changed in it, for clients that keep it: as a text, where payloads aren't bytes.
    fn delta_payload(&mut self, field: Field, value: &[u8]);

    /// A message inside this one. It is written even if it has no fields.
    fn message(&mut self, field: Field, write: impl FnOnce(&mut Self));

    fn messages<T>(&mut self, field: Field, items: &[T], write: impl Fn(&mut Self, &T));

    /// Messages by names that come from outside.
    fn message_map<'n, T>(
        &mut self,
        field: Field,
        entries: impl ExactSizeIterator<Item = (&'n str, T)>,
        write: impl Fn(&mut Self, T),
    );

    /// Texts by names that come from outside.
    fn string_map<'n>(
        &mut self,
        field: Field,
        entries: impl ExactSizeIterator<Item = (&'n String, &'n String)>,
    );
}

/// The fields of a client in presence, join, leave and publications.
pub(super) fn client_info(writer: &mut impl Writer, info: &ClientInfo) {
    writer.string(("user", 1), &info.user);
    writer.display(("client", 2), info.client);
    writer.payload(("conn_info", 3), &info.conn_info);
    writer.payload(("chan_info", 4), &info.chan_info);
}
