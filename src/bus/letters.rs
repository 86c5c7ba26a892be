//! The side of the bus that faces other nodes: who they are, their letters, and the task that sends ours.
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use super::switchboard::BusLetter;
use super::{Bus, BusMembers};
use crate::protocol::ids::Incarnation;

/// How often a bus that waits for another node looks at the time.
const LOOK_EVERY: Duration = Duration::from_millis(50);

impl Bus {
    /// Sets who the other nodes are.
    pub fn set_members(&self, members: &BusMembers) {
        self.change(|state| {
            state.board.set_members(members, Instant::now());
            self.note_settled(&state.board);
        });
    }

    /// Takes a letter of another node.
    pub fn hear(&self, from: Incarnation, letter: &[u8]) {
        let letter = match BusLetter::decode(letter) {
            Ok(letter) => letter,
            Err(error) => return tracing::warn!(%from, %error, "bus.letter_unreadable"),
        };
        self.change(|state| {
            state.board.hear(from, letter, Instant::now(), &mut state.inboxes);
            self.note_settled(&state.board);
        });
    }

    /// Hands letters to `send` as they become due, and never ends. All that was published since its last turn leaves
    /// together.
    pub async fn send_letters(self, send: impl Fn(Incarnation, Bytes)) {
        loop {
            let (letters, is_busy) = self.due_letters();
            for (to, letter) in letters {
                match letter.encode() {
                    Ok(letter) => send(to, letter),
                    Err(error) => tracing::error!(%error, "frame.not_encoded"),
                }
            }
            match is_busy {
                true => _ = timeout(LOOK_EVERY, self.0.due.notified()).await,
                false => self.0.due.notified().await,
            }
        }
    }

    fn due_letters(&self) -> (Vec<(Incarnation, BusLetter)>, bool) {
        let mut state = self.state();
        let letters = state.board.letters(Instant::now());
        self.note_room(&state);
        self.note_settled(&state.board);
        (letters, state.board.is_busy())
    }
}
