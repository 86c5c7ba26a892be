//! A minimal Protobuf encoder for the client commands that the benchmark needs.

/// Encodes a length-prefixed command. `request` is the field number of the request type. `fields` are the request's
/// strings and payloads, by field number.
pub(super) fn command(id: usize, request: u8, fields: &[(u8, &[u8])]) -> Vec<u8> {
    let mut content = Vec::new();
    for (field_number, value) in fields {
        field(&mut content, *field_number, value);
    }
    let mut command = vec![0x08];
    varint(&mut command, id);
    field(&mut command, request, &content);
    let mut framed = Vec::with_capacity(command.len() + 4);
    varint(&mut framed, command.len());
    framed.extend(command);
    framed
}

fn field(out: &mut Vec<u8>, field_number: u8, value: &[u8]) {
    out.push(field_number << 3 | 2);
    varint(out, value.len());
    out.extend_from_slice(value);
}

fn varint(out: &mut Vec<u8>, mut value: usize) {
    while value > 0x7f {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
