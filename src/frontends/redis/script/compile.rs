//! Turns the source of a script into a [`Script`]: checks its size, reads the flags of its `#!lua` line, and compiles
//! it.
use std::fmt;

use bytes::Bytes;
use sha1::{Digest as _, Sha1};

use super::sandbox;
use crate::errors::quoted;
use crate::resp::Resp;

/// Maximum script size, ten times that of long real-world scripts. Lua's compiler can't be interrupted, and may take
/// quadratic time.
pub const SCRIPT_BYTES_MAX: usize = 64 << 10;

/// The SHA-1 digest by which clients refer to a script.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ScriptHash(pub(super) [u8; 20]);

impl ScriptHash {
    pub(super) fn of(source: &[u8]) -> Self {
        Self(Sha1::digest(source).into())
    }

    /// Parses 40 hexadecimal digits of either case.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let digits: &[u8; 40] = text.try_into().ok()?;
        let digit = |index: usize| char::from(digits[index]).to_digit(16);
        let mut digest = [0; 20];
        for (index, byte) in digest.iter_mut().enumerate() {
            *byte = (digit(2 * index)? << 4 | digit(2 * index + 1)?) as u8;
        }
        Some(Self(digest))
    }
}

impl fmt::Display for ScriptHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// What a script declares about its writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DeclaredAccess {
    /// It has no `#!lua` line.
    Unknown,
    /// Its `#!lua` line has the flag `no-writes`.
    ReadOnly,
    /// Its `#!lua` line lacks that flag.
    ReadWrite,
}

/// A compiled script.
#[derive(Debug)]
pub(super) struct Script {
    pub(super) hash: ScriptHash,
    pub(super) source: Bytes,
    pub(super) access: DeclaredAccess,
    /// Bytecode can escape any sandbox, so it is private: only this node's compiler produces it.
    bytecode: Box<[u8]>,
}

impl Script {
    /// Compiles a source. This blocks the thread.
    pub(super) fn compile(source: Bytes) -> Result<Self, Resp> {
        check_size(&source)?;
        let (access, body) = split_shebang(&source)?;
        let bytecode = sandbox::compile(body)?.into();
        Ok(Self { hash: ScriptHash::of(&source), source, access, bytecode })
    }

    pub(super) fn bytecode(&self) -> &[u8] {
        &self.bytecode
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.source.len() + self.bytecode.len()
    }
}

pub(super) fn check_size(source: &[u8]) -> Result<(), Resp> {
    match source.len() {
        ..=SCRIPT_BYTES_MAX => Ok(()),
        bytes => Err(Resp::error(format!(
            "ERR the script has {bytes} bytes; at most {SCRIPT_BYTES_MAX} are allowed"
        ))),
    }
}

/// Parses `#!lua flags=…`. The returned code starts with that line's newline, so that line numbers stay the same.
fn split_shebang(source: &[u8]) -> Result<(DeclaredAccess, &[u8]), Resp> {
    if !source.starts_with(b"#!") {
        return Ok((DeclaredAccess::Unknown, source));
    }
    let end = source.iter().position(|byte| *byte == b'\n');
    let (line, body) = source.split_at(end.ok_or(Resp::error("ERR Invalid script shebang"))?);
    let unexpected = |what: &str, text: &[u8]| Resp::error(format!("ERR {what}: {}", quoted(text)));
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    if let Some(engine) = words.next().filter(|engine| *engine != b"#!lua") {
        return Err(unexpected("Unexpected engine in script shebang", engine));
    }
    let mut access = DeclaredAccess::ReadWrite;
    for option in words {
        let flags = option.strip_prefix(b"flags=");
        let flags = flags.ok_or_else(|| unexpected("Unknown lua shebang option", option))?;
        for flag in flags.split(|byte| *byte == b',').filter(|_| !flags.is_empty()) {
            match flag {
                b"no-writes" => access = DeclaredAccess::ReadOnly,
                // They lift or add checks of Redis that a node doesn't have.
                b"allow-oom" | b"allow-stale" | b"no-cluster" | b"allow-cross-slot-keys" => {}
                _ => return Err(unexpected("Unexpected flag in script shebang", flag)),
            }
        }
    }
    Ok((access, body))
}
