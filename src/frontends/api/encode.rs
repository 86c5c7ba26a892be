//! Writes histories and member lists as JSON. Their payloads were validated when they entered the cluster, so they are
//! copied without being parsed.
use std::io::Write as _;

use serde::Serialize;

use orbweb_protocol::message::{ClientInfo, Publication};
use orbweb_protocol::payload::write_on_one_line;

/// Encodes the publications of a history as a list.
pub(super) fn publications(all: &[Publication]) -> Vec<u8> {
    let out = Vec::with_capacity(Publication::reply_capacity(all));
    write_joined(out, *b"[]", all, write_publication)
}

/// Encodes one publication as a line.
pub(super) fn publication_line(publication: &Publication) -> Vec<u8> {
    let mut line = Vec::with_capacity(publication.size_bytes());
    write_publication(&mut line, publication);
    line.push(b'\n');
    line
}

/// Encodes presence as an object that is keyed by client id.
pub(super) fn presence(clients: &[ClientInfo]) -> Vec<u8> {
    let out = Vec::with_capacity(ClientInfo::reply_capacity(clients));
    write_joined(out, *b"{}", clients, |out, info| {
        let _infallible = write!(out, r#""{}":"#, info.client);
        write_client(out, info);
    })
}

fn write_joined<T>(
    mut out: Vec<u8>,
    [open, close]: [u8; 2],
    items: &[T],
    write: impl Fn(&mut Vec<u8>, &T),
) -> Vec<u8> {
    out.push(open);
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write(&mut out, item);
    }
    out.push(close);
    out
}

fn write_publication(out: &mut Vec<u8>, Publication { offset, message, .. }: &Publication) {
    let data: &[u8] = if message.data.is_empty() { b"null" } else { &message.data };
    write_payload(out, r#"{"data":"#, data);
    write_value(out, r#","offset":"#, offset);
    if let Some(info) = &message.info {
        out.extend_from_slice(br#","info":"#);
        write_client(out, info);
    }
    if !message.tags.is_empty() {
        write_value(out, r#","tags":"#, &message.tags);
    }
    out.push(b'}');
}

fn write_client(out: &mut Vec<u8>, info: &ClientInfo) {
    let _infallible = write!(out, r#"{{"client":"{}""#, info.client);
    write_value(out, r#","user":"#, &*info.user);
    write_payload(out, r#","conn_info":"#, &info.conn_info);
    write_payload(out, r#","chan_info":"#, &info.chan_info);
    out.push(b'}');
}

/// Writes nothing for an empty payload.
fn write_payload(out: &mut Vec<u8>, prefix: &str, json: &[u8]) {
    if !json.is_empty() {
        out.extend_from_slice(prefix.as_bytes());
        write_on_one_line(out, json.trim_ascii());
    }
}

fn write_value(out: &mut Vec<u8>, prefix: &str, value: &(impl Serialize + ?Sized)) {
    out.extend_from_slice(prefix.as_bytes());
    serde_json::to_writer(out, value).expect("strings and numbers always serialize");
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use orbweb_protocol::ids::{ClientId, StreamEpoch};
    use orbweb_protocol::message::Message;

    #[test]
    fn a_publication_is_one_line_of_json_whatever_its_texts_contain() {
        let (user, client) = ("a\"\n".into(), ClientId(7));
        let info = ClientInfo { user, client, conn_info: "".into(), chan_info: "[\n1]".into() };
        let tags = [("\"".to_owned(), "\n".to_owned())].into();
        let message =
            Message { data: "\t\"aGk=\"".into(), info: Some(info.clone()), tags, time_ms: 0 };
        let publication =
            Publication { epoch: StreamEpoch::NONE, offset: 3, message: message.into() };

        let parse = |bytes: Vec<u8>| serde_json::from_slice::<Value>(&bytes).expect("JSON");
        let sender = json!({ "client": client.to_string(), "user": "a\"\n", "chan_info": [1] });
        let expected =
            json!({ "data": "aGk=", "offset": 3, "info": sender, "tags": { "\"": "\n" } });
        let line = publication_line(&publication);
        assert_eq!(line.iter().position(|byte| *byte == b'\n'), Some(line.len() - 1));
        assert_eq!(parse(line), expected);
        assert_eq!(
            parse(publications(&[publication.clone(), publication])),
            json!([expected, expected])
        );
        assert_eq!(parse(presence(&[info])), json!({ client.to_string(): sender }));
        assert_eq!((publications(&[]), presence(&[])), (b"[]".into(), b"{}".into()));
    }
}
