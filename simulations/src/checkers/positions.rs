//! I2, for the clients of whole nodes and real processes: an epoch and offset identify one publication forever.
use simulator::positions::PositionChecker;

use crate::harness::history::{History, Observation};

/// Checks the positions of all publications that clients have received since the last checkpoint, also against
/// earlier ones.
pub(crate) fn check_received(
    checker: &mut PositionChecker,
    history: &History,
) -> anyhow::Result<()> {
    let positions = history
        .observations
        .iter()
        .filter(|((client, _), _)| !history.clients_without_epochs.contains(client));
    for ((_, channel), seen) in positions {
        for event in seen {
            if let Observation::Publication(position, number) = event {
                checker.check(channel, *position, *number)?;
            }
        }
    }
    Ok(())
}

/// Checks the positions of all publications that the clients of whole nodes received.
pub(crate) fn check_all(history: &History) -> anyhow::Result<()> {
    check_received(&mut PositionChecker::default(), history)
}
