//! Samples of the frames that carry publications without history reliably.
use std::time::Duration;

use super::*;
use crate::reliable_channel::ReliableChannel;

pub(super) fn frames() -> Vec<PeerFrame> {
    let slot = Slot(7);
    let publication = NumberedPublication {
        number: 300,
        lowest_pending: 200,
        age_ms: 5,
        slot,
        channel: channel(),
        message: message(),
    };

    let mut sender = ReliableChannel::new(1);
    sender.push(FanoutMessage::Publish {
        term: 3,
        needs_reply: true,
        key: Some("key-1".into()),
        publication: publication.clone(),
    });
    sender.push(FanoutMessage::Deliver { publisher: NODE, publication });
    sender.push(FanoutMessage::Accepted(300));
    sender.push(FanoutMessage::Confirmed(vec![200, 300]));
    sender.push(FanoutMessage::Refused(301, ErrorCode::NoMemory));

    vec![
        PeerFrame::Reliable(sender.next_packet(Duration::ZERO).expect("a packet")),
        PeerFrame::ComparePromises {
            slots: vec![SlotEpoch { slot, epoch: Epoch { term: 3, owner: NODE } }],
        },
    ]
}

pub(super) fn missed() -> Vec<PeerFrame> {
    let mut sender = ReliableChannel::new(2);
    sender.push(FanoutMessage::Missed(MissedChannels::Listed([channel()].into())));
    sender.push(FanoutMessage::Missed(MissedChannels::Any));
    let channels = sender.next_packet(Duration::ZERO).expect("a packet");

    sender.push(FanoutMessage::Missed(MissedChannels::InSlots([SLOT].into())));
    let slots = sender.next_packet(Duration::ZERO).expect("a packet");
    vec![PeerFrame::Reliable(channels), PeerFrame::Reliable(slots)]
}
