//! Extracts the command fields that only hooks use: the headers and data that a client sends for a backend.
use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;

use orbweb_centrifuge::fields::payload;
use orbweb_centrifuge::{Format, byte_fields, first_message};

/// The fields of a command that are forwarded to a backend.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct HookFields<'a> {
    /// The payload, as the client sent it; empty = none.
    pub(super) data: &'a [u8],
    /// The headers, under the names that the client used.
    pub(super) headers: BTreeMap<String, String>,
    /// The method of an RPC.
    pub(super) method: Option<Cow<'a, str>>,
    /// The channel of a subscribe command.
    pub(super) channel: Option<Cow<'a, str>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct JsonCommand<'a> {
    #[serde(borrow)]
    connect: Option<JsonRequest<'a>>,
    #[serde(borrow)]
    subscribe: Option<JsonRequest<'a>>,
    #[serde(borrow)]
    publish: Option<JsonRequest<'a>>,
    #[serde(borrow)]
    send: Option<JsonRequest<'a>>,
    #[serde(borrow)]
    rpc: Option<JsonRequest<'a>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct JsonRequest<'a> {
    #[serde(borrow, deserialize_with = "payload")]
    data: Option<&'a RawValue>,
    #[serde(borrow)]
    headers: Option<&'a RawValue>,
    #[serde(borrow)]
    method: Option<Cow<'a, str>>,
    #[serde(borrow)]
    channel: Option<Cow<'a, str>>,
}

impl<'a> HookFields<'a> {
    /// Parses a command. The node has already parsed it once, so an invalid field is treated as absent.
    pub(super) fn parse(format: Format, command: &'a [u8]) -> Self {
        match format {
            Format::Json => Self::from_json(command),
            Format::Protobuf => Self::from_protobuf(command),
        }
    }

    fn from_json(command: &'a [u8]) -> Self {
        let command: JsonCommand<'a> = serde_json::from_slice(command).unwrap_or_default();
        let JsonCommand { connect, subscribe, publish, send, rpc } = command;
        let is_subscribe = subscribe.is_some();
        let request = subscribe.or(connect).or(publish).or(send).or(rpc).unwrap_or_default();
        let headers = request.headers.and_then(|headers| serde_json::from_str(headers.get()).ok());
        Self {
            data: request.data.map_or(&[], |data| data.get().as_bytes()),
            headers: headers.unwrap_or_default(),
            method: request.method,
            channel: request.channel.filter(|_| is_subscribe),
        }
    }

    fn from_protobuf(command: &'a [u8]) -> Self {
        let mut fields = Self::default();
        for (kind, request) in byte_fields(first_message(command)) {
            let data_field = match kind {
                4 | 7 => 2,
                5 => 8,
                12 | 13 => 1,
                _ => continue,
            };
            fields.method = (kind == 13).then(Cow::default);
            for (field, value) in byte_fields(request) {
                match (kind, field) {
                    (_, field) if field == data_field => fields.data = value,
                    (4, 6) => fields.headers.extend(parse_map_entry(value)),
                    (5, 1) => fields.channel = Some(String::from_utf8_lossy(value)),
                    (13, 2) => fields.method = Some(String::from_utf8_lossy(value)),
                    _ => {}
                }
            }
        }
        fields
    }
}

/// Parses one entry of a Protobuf `map<string, string>`.
fn parse_map_entry(pair: &[u8]) -> Option<(String, String)> {
    let string_field = |number| {
        let (_, bytes) = byte_fields(pair).find(|(field, _)| *field == number)?;
        String::from_utf8(bytes.to_vec()).ok()
    };
    Some((string_field(1)?, string_field(2).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_centrifuge::{Commands, json_commands, protobuf_commands};

    /// Encodes a Protobuf command with one request. Every length must fit in one byte.
    fn binary(kind: u8, fields: &[(u8, &[u8])]) -> Vec<u8> {
        let field =
            |number: u8, bytes: &[u8]| [&[number << 3 | 2, bytes.len() as u8], bytes].concat();
        let request = fields.iter().flat_map(|(number, bytes)| field(*number, bytes));
        let command = [&b"\x08\x07"[..], &field(kind, &request.collect::<Vec<_>>())].concat();
        [&[command.len() as u8], &command[..]].concat()
    }

    #[test]
    fn json_and_protobuf_yield_the_same_fields() {
        let token = ("Authorization".to_owned(), "Bearer x".to_owned());
        let headers = BTreeMap::from([token]);
        let entry = [&b"\x0a\x0dAuthorization\x12\x08Bearer x"[..]].concat();
        let data_only = || HookFields { data: b"[1]", ..HookFields::default() };
        let connect = HookFields { headers, ..data_only() };
        let call = HookFields { method: Some("price".into()), ..data_only() };
        let subscribe = HookFields { channel: Some("a".into()), ..data_only() };
        for (text, binary, expected) in [
            (
                r#"{"id":7,"connect":{"data":[1],"headers":{"Authorization":"Bearer x"}}}"#,
                binary(4, &[(2, b"[1]"), (6, &entry)]),
                connect,
            ),
            (
                r#"{"id":7,"rpc":{"method":"price","data":[1]}}"#,
                binary(13, &[(1, b"[1]"), (2, b"price")]),
                call,
            ),
            (
                r#"{"id":7,"subscribe":{"channel":"a","data":[1]}}"#,
                binary(5, &[(1, b"a"), (8, b"[1]")]),
                subscribe,
            ),
            (
                r#"{"id":7,"publish":{"channel":"a","data":[1]}}"#,
                binary(7, &[(1, b"a"), (2, b"[1]")]),
                data_only(),
            ),
            (r#"{"send":{"data":[1]}}"#, binary(12, &[(1, b"[1]")]), data_only()),
        ] {
            assert_eq!(HookFields::parse(Format::Json, text.as_bytes()), expected, "{text}");
            assert_eq!(HookFields::parse(Format::Protobuf, &binary), expected, "{text}");
            // The main command parser accepts them, too.
            for mut parser in [json_commands(text), protobuf_commands(&binary)] {
                let parser: &mut Commands<'_> = &mut parser;
                assert!(parser.next().is_some_and(|command| command.is_ok()), "{text}");
            }
        }
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_input_does_not_break_the_parser(
            bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..32),
            kind in 0_u8..16,
        ) {
            for command in [bytes.clone(), binary(kind, &[(1, &bytes), (6, &bytes), (8, &bytes)])] {
                for format in [Format::Json, Format::Protobuf] {
                    let fields = HookFields::parse(format, &command);
                    proptest::prop_assert!(fields.data.len() <= command.len());
                }
            }
        }
    }
}
