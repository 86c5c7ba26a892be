//! Fuzzes JSON client frames. Each command is either parsed or refused with an error that identifies it.
use orbweb_centrifuge::json_commands;
use serde_json::Value;

use super::{outcome, seeds::string_literals, size_bucket};

/// The maximum size of an error reason. The reason is sent in the reply, so it must not grow with the command.
const REASON_BYTES_MAX: usize = 600;

pub(crate) fn run(input: &[u8]) -> u64 {
    let frame = String::from_utf8_lossy(input);
    // The id of each command, and whether it was refused.
    let mut ids = Vec::new();
    let (mut methods, mut refused) = (Vec::new(), Vec::new());
    for command in json_commands(&frame) {
        match command {
            Ok(command) => {
                ids.push((command.id, false));
                methods.push(std::mem::discriminant(&command.method()));
            }
            Err(invalid) => {
                ids.push((invalid.id, true));
                let reason = &invalid.reason;
                assert!(
                    !reason.is_empty() && reason.len() <= REASON_BYTES_MAX,
                    "{} bytes",
                    reason.len()
                );
                refused.push(invalid.reason);
            }
        }
        assert!(ids.len() <= frame.len(), "more commands than the frame has bytes");
    }
    let values: Result<Vec<Value>, _> =
        serde_json::Deserializer::from_str(&frame).into_iter().collect();
    // If a value isn't an object, the parser refuses the rest of its line with it.
    if let Ok(values) = values
        && values.iter().all(Value::is_object)
    {
        assert_eq!(ids.len(), values.len(), "a command was skipped or parsed twice");
        for (&(id, refused), value) in ids.iter().zip(&values) {
            check_reply_id(id, refused, value);
        }
    }
    methods.truncate(8);
    refused.truncate(4);
    let refused: Vec<&str> =
        refused.iter().filter_map(|reason| reason.split([':', '`', '"', '0']).next()).collect();
    outcome((methods, size_bucket(ids.len()), refused))
}

/// A reply has the ID of its own command, or no ID.
fn check_reply_id(id: u32, refused: bool, command: &Value) {
    let sent_id = command.get("id").and_then(Value::as_u64).and_then(|id| u32::try_from(id).ok());
    if let Some(sent_id) = sent_id {
        assert!(id == sent_id || (refused && id == 0), "{command} gets a reply with ID {id}");
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let fill_frame = |part: &str| part.repeat(64 * 1024 / part.len()).into_bytes();
    let parts =
        ["{\n", "{\"id\":1\n", "{}", "{\"", "[", "{\"id\":1}x\n", "{\"id\":1,\"rpc\":7}", "\n"];
    let seeds = string_literals(|text| text.trim_start().starts_with('{') && text.len() > 2);
    parts.into_iter().map(fill_frame).chain(seeds).collect()
}
