//! The scripts that clients have sent to this node. Those that weren't used for the longest time make room: their
//! clients get `NOSCRIPT` and send them again.
use std::collections::HashMap;
use std::sync::Arc;

use sha1::{Digest as _, Sha1};

use crate::redis::resp::Resp;

/// Bytes of a script: ten times as many as long ones have. Lua's compiler can't be stopped, and its time may grow
/// with the square of this.
pub const SCRIPT_BYTES_MAX: usize = 64 << 10;
/// Scripts that a node keeps. An application has some dozens.
const KEPT_MAX: usize = 1000;
/// Their bytes.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// A script.
#[derive(Debug)]
pub(super) struct ScriptText {
    /// Its SHA-1, by which clients name it.
    pub(super) hash: String,
    pub(super) source: Box<[u8]>,
}

impl ScriptText {
    pub(super) fn new(source: &[u8]) -> Result<Self, Resp> {
        match source.len() {
            bytes if bytes > SCRIPT_BYTES_MAX => Err(Resp::error(format!(
                "ERR the script has {bytes} bytes; at most {SCRIPT_BYTES_MAX} are allowed"
            ))),
            _ => Ok(Self { hash: sha1_hex(source), source: source.into() }),
        }
    }
}

pub(super) fn sha1_hex(bytes: &[u8]) -> String {
    format!("{:x}", Sha1::digest(bytes))
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct ScriptTexts {
    by_hash: HashMap<String, KeptText>,
    uses: u64,
}

#[derive(Debug)]
struct KeptText {
    text: Arc<ScriptText>,
    last_use: u64,
}

impl ScriptTexts {
    /// The script with this hash, in any letter case.
    pub(super) fn get(&mut self, hash: &[u8]) -> Option<Arc<ScriptText>> {
        let mut hash: [u8; 40] = hash.try_into().ok()?;
        hash.make_ascii_lowercase();
        let kept = self.by_hash.get_mut(str::from_utf8(&hash).ok()?)?;
        self.uses += 1;
        kept.last_use = self.uses;
        Some(kept.text.clone())
    }

    pub(super) fn keep(&mut self, text: Arc<ScriptText>) {
        self.uses += 1;
        self.by_hash.insert(text.hash.clone(), KeptText { text, last_use: self.uses });
        while self.by_hash.len() > KEPT_MAX || self.bytes() > KEPT_BYTES_MAX {
            let oldest = self.by_hash.values().map(|kept| kept.last_use).min();
            self.by_hash.retain(|_, kept| Some(kept.last_use) != oldest);
        }
    }

    fn bytes(&self) -> usize {
        self.by_hash.values().map(|kept| kept.text.source.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_that_are_not_used_make_room() {
        for (count, bytes) in [(KEPT_MAX, 10), (KEPT_BYTES_MAX / 60_000, 60_000)] {
            let text = |n: usize| ScriptText::new(format!("{n:bytes$}").as_bytes()).expect("short");
            let mut texts = ScriptTexts::default();
            (0..count).for_each(|n| texts.keep(text(n).into()));
            assert!(texts.get(text(0).hash.to_uppercase().as_bytes()).is_some());
            texts.keep(text(count).into());
            let kept = [0, 1, 2, count].map(|n| texts.get(text(n).hash.as_bytes()).is_some());
            assert_eq!(kept, [true, false, true, true]);
        }
    }
}
