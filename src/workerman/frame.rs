//! Frames: 4 bytes with the length of the whole frame, big-endian, and then the body.
use bytes::{Buf as _, BufMut as _, BytesMut};

use super::value::PhpValue;
use crate::ports::WireError;

/// The longest frame, as in Workerman.
pub const FRAME_BYTES_MAX: usize = 10 << 20;
const HEAD_BYTES: usize = 4;
/// The number of `data` among the values of an event or a job: after the array, the type and the channel.
const DATA_NUMBER: usize = 4;

/// Takes the body of the first frame, if all of it has come.
pub(super) fn take(input: &mut BytesMut) -> Result<Option<BytesMut>, WireError> {
    let Some(head) = input.first_chunk() else { return Ok(None) };
    let length = u32::from_be_bytes(*head) as usize;
    if !(HEAD_BYTES..=FRAME_BYTES_MAX).contains(&length) {
        let detail = format!(
            "a frame says that it has {length} bytes, and {HEAD_BYTES} to {FRAME_BYTES_MAX} are allowed: is this the right port?"
        );
        return Err(WireError::Refused { reason: "bad_frame", detail });
    }
    if input.len() < length {
        return Ok(None);
    }
    input.advance(HEAD_BYTES);
    Ok(Some(input.split_to(length - HEAD_BYTES)))
}

/// Appends a frame with this body.
pub(super) fn put(output: &mut BytesMut, body: &[u8]) {
    output.put_u32((HEAD_BYTES + body.len()) as u32);
    output.put_slice(body);
}

/// The frame of an event or a job. `channel` is serialized. `None` if `data` has a link to a value outside it.
pub(super) fn delivery(kind: &str, channel: &[u8], data: PhpValue<'_>) -> Option<Vec<u8>> {
    let head = format!("\0\0\0\0a:3:{{s:4:\"type\";s:{}:\"{kind}\";s:7:\"channel\";", kind.len());
    let before = [head.as_bytes(), channel, b"s:4:\"data\";"];
    let length = before.iter().map(|part| part.len()).sum::<usize>() + data.text.len() + 1;
    let mut frame = Vec::with_capacity(length);
    before.iter().for_each(|part| frame.extend_from_slice(part));
    data.copy_as(DATA_NUMBER, &mut frame)?;
    frame.push(b'}');
    let length = (frame.len() as u32).to_be_bytes();
    frame[..HEAD_BYTES].copy_from_slice(&length);
    Some(frame)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_come_in_pieces_and_several_at_once() {
        let (mut input, mut bodies) = (BytesMut::new(), Vec::new());
        for piece in b"\0\0\0\x04\0\0\0\x08ping\0\0\0\x06N;\0\0".chunks(13) {
            input.extend_from_slice(piece);
            bodies.extend(std::iter::from_fn(|| take(&mut input).expect("sound frames")));
        }
        assert_eq!(bodies, [&b""[..], b"ping", b"N;"]);
        assert_eq!(&input[..], b"\0\0");
    }

    #[test]
    fn a_wrong_length_is_refused_before_the_body_comes() {
        let taken = |length: usize| take(&mut BytesMut::from(&(length as u32).to_be_bytes()[..]));
        assert_eq!(taken(FRAME_BYTES_MAX), Ok(None));
        assert!([0, 3, FRAME_BYTES_MAX + 1].into_iter().all(|length| taken(length).is_err()));
    }
}
