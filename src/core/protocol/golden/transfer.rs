//! Samples of the frames with which nodes wait for data in transit (version 5).
use super::*;
use crate::time::Millis;

pub(super) fn frames() -> Vec<PeerFrame> {
    let sent_at = Millis(300);
    let inquiry = Inquiry {
        slot: SLOT,
        sent_at,
        reply_lane: Lane::Data,
        operations: vec![1],
        queries: vec![2],
    };
    vec![
        PeerFrame::Probe { lane: Lane::Control, sent_at },
        PeerFrame::ProbeReply { lane: Lane::Bulk, sent_at },
        PeerFrame::Inquiry(inquiry.clone()),
        PeerFrame::InquiryReply(inquiry),
        PeerFrame::Handover { view_hash: 99, held: vec![SlotRange { first: Slot(3), last: SLOT }] },
    ]
}
