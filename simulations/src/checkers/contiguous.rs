//! I3: a client receives a channel without gaps, except announced ones, and resumes from its last position.
//!
//! Offsets continue across epochs, unless the stream diverged. A resumed position may be a fork position in another
//! epoch. After a partition, a client does not receive again what it saw on the other branch, so it may skip offsets.
//! `delivery.rs` checks that it misses nothing else, and also covers clients that don't report their branch. A client
//! that receives nothing between a partition and the next checkpoint learns its position from the next event.
use anyhow::ensure;
use orbweb_protocol::ids::Position;

use crate::harness::history::{History, Observation};

pub(crate) fn check(history: &History, partitioned: bool) -> anyhow::Result<()> {
    for (subscription, seen) in &history.observations {
        let (client, channel) = subscription;
        if partitioned && history.clients_without_epochs.contains(client) {
            continue;
        }
        let mut current: Option<Position> = None;
        let mut may_skip = history.possibly_ahead.contains(subscription);
        for (index, event) in seen.iter().enumerate() {
            // The first publication after the checkpoint gives the client its position.
            let may_have_diverged = partitioned || may_skip;
            may_skip &= event.number().is_none();
            let before = &seen[index.saturating_sub(3)..index];
            let context = || format!("client {client} in {channel}: {event:?} after {before:?}");
            current = Some(match (event, current) {
                (Observation::Started { position, .. }, _) => *position,
                (Observation::Resumed(position), Some(previous)) => {
                    let is_fork_position = position.epoch != previous.epoch;
                    // In an inbox, the server pushes the position, which may be ahead of what the client saw on the
                    // other branch.
                    let pushed = may_have_diverged && channel.inbox_user().is_some();
                    let ahead = pushed && position.offset > previous.offset;
                    // A client that moves to the other side of the partition gets the last position of its branch that
                    // this side knows. It may receive the later publications again.
                    let back = partitioned && position.offset < previous.offset;
                    ensure!(
                        is_fork_position || ahead || back || *position == previous,
                        "I3: {}",
                        context()
                    );
                    *position
                }
                (Observation::Publication(position, _), Some(previous)) => {
                    let other_branch = may_have_diverged && position.epoch != previous.epoch;
                    let next = match may_have_diverged {
                        true => position.offset > previous.offset,
                        false => position.offset == previous.offset + 1,
                    };
                    ensure!(other_branch || next, "I3: {}", context());
                    *position
                }
                (_, None) => anyhow::bail!("I3: {}", context()),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use orbweb_protocol::channel::Channel;
    use orbweb_protocol::ids::StreamEpoch;

    use super::*;

    fn at(offset: u64) -> Position {
        Position { epoch: StreamEpoch::NONE, offset }
    }

    fn passes(channel: &str, partitioned: bool, continued: u64) -> bool {
        let mut history = History::default();
        let channel = Channel::parse(channel).expect("a valid channel name");
        let subscribed = Observation::Started { position: at(4), at_ms: 0, gap: false };
        for seen in
            [subscribed, Observation::Publication(at(5), 9), Observation::Resumed(at(continued))]
        {
            history.observe(0, &channel, seen);
        }
        check(&history, partitioned).is_ok()
    }

    #[test]
    fn after_a_partition_the_next_event_sets_the_position() {
        let channel = Channel::parse("#u1").expect("a valid channel name");
        let run_rounds = |partitioned: bool, offsets: &[u64]| {
            let mut history = History::default();
            history.observe(
                0,
                &channel,
                Observation::Started { position: at(4), at_ms: 0, gap: false },
            );
            history.checkpoint(partitioned);
            for offset in offsets.iter() {
                history.observe(0, &channel, Observation::Publication(at(*offset), 1))
            }
            let first = check(&history, false).is_ok();
            history.checkpoint(false);
            history.observe(0, &channel, Observation::Publication(at(99), 1));
            (first, check(&history, false).is_ok())
        };
        assert_eq!(run_rounds(true, &[9, 10]), (true, false));
        assert_eq!(run_rounds(true, &[9, 11]), (false, false));
        assert_eq!(run_rounds(true, &[]), (true, true));
        assert_eq!(run_rounds(false, &[9]), (false, false));
        let mut back = History::default();
        back.observe(0, &channel, Observation::Started { position: at(4), at_ms: 0, gap: false });
        back.checkpoint(true);
        back.observe(0, &channel, Observation::Resumed(at(3)));
        assert!(
            check(&back, false).is_err(),
            "a position never moves back after the partition has healed"
        );
    }

    #[test]
    fn a_position_jumps_only_after_a_partition_and_forward_only_in_inboxes() {
        for channel in ["#u1", "chat:1"] {
            assert!(passes(channel, false, 5) && passes(channel, true, 5));
            assert!(!passes(channel, false, 7));
            assert!(!passes(channel, false, 4) && passes(channel, true, 4));
        }
        assert!(passes("#u1", true, 7) && !passes("chat:1", true, 7));
    }
}
