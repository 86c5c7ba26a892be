//! Encodes a reply part by part, so that no buffer needs room for all of it.
use bytes::{Bytes, BytesMut};

use super::{Resp, RespVersion, write_header};

/// The approximate size of a part.
const PART_BYTES: usize = 64 << 10;

impl Resp {
    /// The bytes that [`Self::write`] would append, in parts of less than twice [`PART_BYTES`].
    pub(crate) fn into_parts(self, version: RespVersion) -> impl Iterator<Item = Bytes> {
        // What is left to encode, in reverse order.
        let mut pending = vec![self];
        std::iter::from_fn(move || {
            let mut part = BytesMut::new();
            while part.len() < PART_BYTES
                && let Some(reply) = pending.pop()
            {
                pending.extend(reply.write_start(version, &mut part).into_iter().rev());
            }
            (!part.is_empty()).then(|| part.freeze())
        })
    }

    /// Encodes the beginning of the reply, and returns what must follow it.
    fn write_start(self, version: RespVersion, out: &mut BytesMut) -> Vec<Self> {
        if let Some((type_byte, len, _)) = self.aggregate(version) {
            write_header(type_byte, len, out);
        }

        let nests_pairs = self.nests_pairs(version);
        let encoded = |bytes| Self::Encoded(vec![bytes]);
        match self {
            Self::Pairs(items) | Self::NestedMap(items) if nests_pairs => {
                let mut items = items.into_iter();
                std::iter::from_fn(|| Some(Self::Array(vec![items.next()?, items.next()?])))
                    .collect()
            }
            Self::Array(items)
            | Self::Set(items)
            | Self::Push(items)
            | Self::Map(items)
            | Self::NestedMap(items)
            | Self::Pairs(items) => items,
            Self::Bulk(bytes) if bytes.len() > PART_BYTES / 2 => {
                write_header(b'$', bytes.len(), out);
                vec![encoded(bytes), encoded(Bytes::from_static(b"\r\n"))]
            }
            Self::Encoded(parts) if parts.iter().map(Bytes::len).sum::<usize>() > PART_BYTES => {
                let slices = parts
                    .iter()
                    .flat_map(|part| part.chunks(PART_BYTES).map(|chunk| part.slice_ref(chunk)));
                slices.map(encoded).collect()
            }
            other => {
                other.write(version, out);
                Vec::new()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_are_small_and_add_up_to_the_reply() {
        let large = Bytes::from(vec![b'x'; 5 * PART_BYTES + 1]);
        let items = vec![Resp::bulk("a"), Resp::Bulk(large.clone()), Resp::Nil, Resp::Integer(-1)];
        let reply = Resp::Array(vec![
            Resp::Pairs(items.clone()),
            Resp::NestedMap(items.clone()),
            Resp::Map(items),
            Resp::Set(vec![Resp::bulk("member"); PART_BYTES]),
            Resp::Array(Vec::new()),
            Resp::Encoded(vec![Bytes::from("+"), large, Bytes::from("\r\n")]),
        ]);

        for version in [RespVersion::Two, RespVersion::Three] {
            let mut whole = BytesMut::new();
            reply.write(version, &mut whole);

            let parts: Vec<_> = reply.clone().into_parts(version).collect();
            assert!(parts.concat() == whole, "{version:?}");
            assert!(parts.iter().all(|part| part.len() < 2 * PART_BYTES));
        }
    }
}
