//! The body of a client frame: a serialized PHP array with known keys.
use orbweb_php::{PhpKey, PhpValue};

/// The fields that the two protocols use. Other fields are ignored.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FrameBody<'a> {
    /// Channel's `type` field.
    pub(super) kind: Option<PhpValue<'a>>,
    pub(super) channels: Option<PhpValue<'a>>,
    pub(super) data: Option<PhpValue<'a>>,
    /// GlobalData's `cmd` field.
    pub(super) command: Option<PhpValue<'a>>,
    pub(super) key: Option<PhpValue<'a>>,
    pub(super) value: Option<PhpValue<'a>>,
    /// GlobalData's `cas`: the MD5 of the expected value.
    pub(super) md5: Option<PhpValue<'a>>,
    /// GlobalData's `increment`: the amount to add.
    pub(super) step: Option<PhpValue<'a>>,
}

impl<'a> FrameBody<'a> {
    /// Returns `None` if the body isn't an array that PHP could unserialize.
    pub(super) fn parse(raw: &'a [u8]) -> Option<Self> {
        let mut body = Self::default();
        PhpValue::parse_entries(raw, |key, value| {
            let PhpKey::String(name) = key else { return };
            let field = match name {
                b"type" => &mut body.kind,
                b"channels" => &mut body.channels,
                b"data" => &mut body.data,
                b"cmd" => &mut body.command,
                b"key" => &mut body.key,
                b"value" => &mut body.value,
                b"md5" => &mut body.md5,
                b"step" => &mut body.step,
                _ => return,
            };
            *field = Some(value);
        })?;
        Some(body)
    }
}
