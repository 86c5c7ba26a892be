//! Reads single key presses: a terminal gives each one at once, other inputs give their bytes as they come.
use crate::tasks;
use std::io::{self, IsTerminal as _, Read as _};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::sync::mpsc;

/// Maximum number of keys that wait: more than anybody presses before the first one is handled.
const KEYS_LEN: usize = 16;

/// Key presses on standard input, until it ends. Dropping this restores the terminal.
pub(in crate::cli) struct KeyPresses {
    presses: mpsc::Receiver<u8>,
    saved_termios: Option<Termios>,
}

impl KeyPresses {
    /// Starts to listen.
    pub(in crate::cli) fn listen() -> io::Result<Self> {
        let saved_termios =
            if io::stdin().is_terminal() { Some(disable_line_buffering()?) } else { None };
        let (sender, presses) = mpsc::channel(KEYS_LEN);
        // Never joined: it hangs in a read until the process ends.
        tasks::spawn_optional_thread("keys", move || {
            for key in io::stdin().lock().bytes() {
                let Ok(key) = key else { return };
                if sender.blocking_send(key).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { presses, saved_termios })
    }

    /// Waits for the next key; for ever if the input has ended. Cancel-safe.
    pub(in crate::cli) async fn next(&mut self) -> u8 {
        match self.presses.recv().await {
            Some(key) => key,
            None => std::future::pending().await,
        }
    }
}

impl Drop for KeyPresses {
    fn drop(&mut self) {
        if let Some(saved_termios) = &self.saved_termios {
            // Nothing is left to do if the terminal is gone.
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, saved_termios);
        }
    }
}

/// Makes the terminal hand over each key at once and not print it. Ctrl-C stays a signal.
fn disable_line_buffering() -> io::Result<Termios> {
    let saved_termios = tcgetattr(io::stdin())?;
    let mut modes = saved_termios.clone();
    modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
    tcsetattr(io::stdin(), OptionalActions::Now, &modes)?;
    Ok(saved_termios)
}
