//! Reads single key presses. A terminal delivers each one immediately; other inputs deliver their bytes as they arrive.
use orbweb_runtime::tasks;
use std::io::{self, IsTerminal as _, Read as _};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::sync::mpsc;

/// The maximum number of queued key presses: more than a user can press before the first one is handled.
const KEYS_LEN: usize = 16;

/// The key presses on standard input, until EOF. Restores the terminal on drop.
pub(in crate::cli) struct KeyPresses {
    presses: mpsc::Receiver<u8>,
    saved_termios: Option<Termios>,
}

impl KeyPresses {
    /// Starts reading keys.
    pub(in crate::cli) fn listen() -> io::Result<Self> {
        let saved_termios =
            if io::stdin().is_terminal() { Some(disable_line_buffering()?) } else { None };
        let (sender, presses) = mpsc::channel(KEYS_LEN);
        // The thread is never joined: it blocks in a read until the process exits.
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

    /// Waits for the next key. Never returns after EOF. Cancel-safe.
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
            // An error means that the terminal is gone, so there is nothing to restore.
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, saved_termios);
        }
    }
}

/// Disables the terminal's line buffering and echo, and returns the previous settings. Ctrl-C still raises a signal.
fn disable_line_buffering() -> io::Result<Termios> {
    let saved_termios = tcgetattr(io::stdin())?;
    let mut modes = saved_termios.clone();
    modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
    tcsetattr(io::stdin(), OptionalActions::Now, &modes)?;
    Ok(saved_termios)
}
