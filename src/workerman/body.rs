//! The body of a frame from a client: an array with some known fields.
use super::value::{PhpValue, ValueScanner, parse_string};

/// The fields that the two protocols have. Others are ignored.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FrameBody<'a> {
    /// `type`, of Channel.
    pub(super) kind: Option<PhpValue<'a>>,
    pub(super) channels: Option<PhpValue<'a>>,
    pub(super) data: Option<PhpValue<'a>>,
    /// `cmd`, of GlobalData.
    pub(super) command: Option<PhpValue<'a>>,
    pub(super) key: Option<PhpValue<'a>>,
    pub(super) value: Option<PhpValue<'a>>,
    pub(super) md5: Option<PhpValue<'a>>,
    pub(super) step: Option<PhpValue<'a>>,
}

impl<'a> FrameBody<'a> {
    /// `None` if it isn't an array that PHP could read.
    pub(super) fn parse(raw: &'a [u8]) -> Option<Self> {
        let (mut body, mut scanner) = (Self::default(), ValueScanner::new(raw, 0));
        for _ in 0..scanner.array()? {
            let (name, value) = (scanner.key()?, scanner.value()?);
            let field = match parse_string(name).unwrap_or_default() {
                b"type" => &mut body.kind,
                b"channels" => &mut body.channels,
                b"data" => &mut body.data,
                b"cmd" => &mut body.command,
                b"key" => &mut body.key,
                b"value" => &mut body.value,
                b"md5" => &mut body.md5,
                b"step" => &mut body.step,
                _ => continue,
            };
            *field = Some(value);
        }
        scanner.cursor.skip(b"}").map(|()| body)
    }
}
