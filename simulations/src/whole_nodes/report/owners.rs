//! One row for each of the busiest channels: the owner of its slot, as the nodes report it.
use std::collections::{BTreeMap, BTreeSet};

use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::SlotRange;

use super::canvas::{Band, Canvas, ROW_HEIGHT};
use super::span::{TimeRange, Track};
use crate::checkers::delivery::Acknowledged;
use crate::harness::event_log::RunEvent;
use crate::harness::history::History;
use crate::harness::setup::{Setup, node_name};

/// How many channels are shown.
const CHANNELS: usize = 6;
/// How many missed publications are shown for a channel.
const MISSED_MAX: usize = 20;
/// How many colours there are for nodes.
const COLOURS: usize = 8;

pub(super) fn draw(
    events: &[(u64, RunEvent)],
    history: &History,
    setup: &Setup,
    failure: &str,
    canvas: &mut Canvas,
) {
    canvas.title(
        "owners",
        "of the slots of the busiest channels and of those named in the failure; a draining node is the owner \
         until another takes over; striped: no owner; ✕ acknowledged, but missed by a subscriber",
    );
    for channel in channels_to_show(history, failure) {
        let slot = channel.slot(setup.slots);
        canvas.row(channel.as_str(), ROW_HEIGHT, |canvas, y, height| {
            for (time, owners) in owners(events, slot).finish(canvas.end_ms()) {
                draw_owners(canvas, time, &owners, Band { y, height }, slot);
            }
            let missed = missed_publications(history, &channel).into_iter().take(MISSED_MAX);
            for (at_ms, label) in missed.filter(|_| !failure.is_empty()) {
                canvas.symbol("missed", at_ms, y + height - 7.0, "✕", &label);
            }
        });
    }
}

fn draw_owners(
    canvas: &mut Canvas,
    time: TimeRange,
    owners: &[usize],
    Band { y, height }: Band,
    slot: Slot,
) {
    let bar_height = height / owners.len().max(1) as f64;
    for (index, node) in owners.iter().enumerate() {
        let y = y + index as f64 * bar_height;
        let class = format!("owner o{}", node % COLOURS);
        canvas.bar(
            &class,
            time,
            Band { y, height: bar_height },
            &format!("{} owns {slot:?}", node_name(*node)),
        );
        canvas.label_inside(time, y + bar_height / 2.0 + 8.0, &node_name(*node));
    }
    match owners.len() {
        0 => canvas.bar("nobody", time, Band { y, height }, "no owner"),
        1 => {}
        _ => canvas.bar("several", time, Band { y, height }, "multiple owners"),
    }
}

/// The publications of a channel that a subscriber should have received but didn't, by send time. Each label names the
/// subscriber.
fn missed_publications(history: &History, channel: &Channel) -> BTreeMap<u64, String> {
    let acknowledged = Acknowledged::from_history(history);
    let mut missed = BTreeMap::new();
    for (client, _) in history.expected.iter().filter(|(_, subscribed)| subscribed == channel) {
        for number in acknowledged.missed(history, *client, channel) {
            let sent = &history.sent[number as usize];
            let label = format!("{number}, from client {}, missed by {}", sent.client, client);
            missed.entry(sent.at_ms).or_insert(label);
        }
    }
    missed
}

/// The channels named in the failure message, then the busiest ones.
fn channels_to_show(history: &History, failure: &str) -> Vec<Channel> {
    let tokens = || failure.split(|character: char| character.is_whitespace() || character == ';');
    let tokens = || tokens().map(|token| token.trim_end_matches([':', ',']));
    let (mut named, others): (Vec<_>, Vec<_>) = busiest(history)
        .into_iter()
        .partition(|channel| tokens().any(|token| token == channel.as_str()));
    named.extend(others);
    named.truncate(CHANNELS);
    named
}

/// All channels, the busiest first.
fn busiest(history: &History) -> Vec<Channel> {
    let mut sent: BTreeMap<&Channel, usize> = BTreeMap::new();
    for publication in &history.sent {
        *sent.entry(&publication.channel).or_default() += 1;
    }
    let mut channels: Vec<_> = sent.into_iter().collect();
    channels.sort_by_key(|(channel, sent)| (usize::MAX - sent, *channel));
    channels.into_iter().map(|(channel, _)| channel.clone()).collect()
}

fn owners(events: &[(u64, RunEvent)], slot: Slot) -> Track<Vec<usize>> {
    let (mut owning, mut draining) = (BTreeSet::new(), BTreeSet::new());
    let mut track = Track::default();
    let includes = |ranges: &[SlotRange]| ranges.iter().any(|r| r.first <= slot && slot <= r.last);
    for (at_ms, event) in events {
        match event {
            RunEvent::Owns(node, ranges) if includes(ranges) => {
                owning.retain(|other| !draining.contains(other));
                owning.insert(*node);
            }
            RunEvent::Owns(node, _) | RunEvent::Killed(node) | RunEvent::Left(node) => {
                owning.remove(node);
            }
            RunEvent::Draining(node) => _ = draining.insert(*node),
            RunEvent::Started(node) => _ = draining.remove(node),
            _ => continue,
        }
        // The time before the slot's first owner isn't shown as unowned.
        if !owning.is_empty() || track.has_started() {
            track.set(*at_ms, Some(owning.iter().copied().collect()));
        }
    }
    track
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::history::SentPublication;

    #[test]
    fn a_draining_node_stays_owner_until_another_takes_over() {
        let ranges = vec![SlotRange { first: Slot(3), last: Slot(5) }];
        let events = [
            (0, RunEvent::Started(1)),
            (10, RunEvent::Owns(1, ranges.clone())),
            (20, RunEvent::Owns(2, ranges.clone())),
            (30, RunEvent::Owns(2, Vec::new())),
            (40, RunEvent::Draining(1)),
            (50, RunEvent::Owns(0, ranges)),
            (60, RunEvent::Killed(0)),
        ];
        let spans = owners(&events, Slot(4)).finish(70);
        let expected = [
            ((10, 20), vec![1]),
            ((20, 30), vec![1, 2]),
            ((30, 50), vec![1]),
            ((50, 60), vec![0]),
            ((60, 70), vec![]),
        ];
        let expected =
            expected.map(|((from_ms, to_ms), nodes)| (TimeRange { from_ms, to_ms }, nodes));
        assert_eq!(spans, expected);
    }

    #[test]
    fn channels_that_the_failure_names_come_first() {
        let channel = |number: u64| Channel::parse(&format!("chat:{number}")).expect("a name");
        let mut history = History::default();
        for number in [1, 1, 1, 12, 12, 2] {
            let (at_ms, acknowledged) = (0, true);
            let channel = channel(number);
            history.sent.push(SentPublication {
                client: 0,
                connection: 0,
                channel,
                at_ms,
                acknowledged,
            });
        }
        assert_eq!(channels_to_show(&history, ""), [channel(1), channel(12), channel(2)]);
        let missed = "I1: client 0 never saw [4] of chat:12; it began at Some(849) ms";
        assert_eq!(channels_to_show(&history, missed), [channel(12), channel(1), channel(2)]);
    }
}
