//! A slot that was just lost. Gateways that wait for its changes are sent on to the new owner.
use super::host::SlotHost;
use super::log::{ChangePlace, WaitingChange};
use super::owned::Owned;
use super::values::HeldAnswer;
use crate::protocol::ids::{Incarnation, Slot};
use crate::protocol::peer::{Outcome, PeerFrame};

impl Owned {
    /// Tells the gateways that wait for changes of the lost slot to ask its new `owner`. If the log has only a
    /// publication's key, the publication is shown now: the new owner may know the key, and think that it was shown
    /// already.
    pub(crate) fn send_on(self, slot: Slot, owner: Incarnation, node: &mut SlotHost) {
        let Self { log: Some(log), audience, .. } = self else { return };
        node.counts.fenced += log.uncommitted() as u64;
        for WaitingChange { place, results, asks, .. } in log.waiting {
            match place {
                Some(ChangePlace::Nowhere(channel, message)) => {
                    for gateway in audience.iter().flat_map(|it| it.gateways(&channel)) {
                        let (channel, message) = (channel.clone(), message.clone());
                        let frame = PeerFrame::Ephemeral { slot, channel, message };
                        node.owed.bounce(*gateway, frame);
                    }
                }
                Some(ChangePlace::Values(waiting)) => {
                    for HeldAnswer { to, number, .. } in waiting.answers {
                        node.owed.bounce(to, PeerFrame::NotOwner { number, owner: Some(owner) });
                    }
                }
                Some(ChangePlace::Stream(..) | ChangePlace::User(..)) | None => {}
            }
            for (gateway, number) in results {
                let outcome = Outcome::NotOwner(Some(owner));
                node.owed.bounce(gateway, PeerFrame::Result { slot, number, outcome });
            }
            for ask in asks {
                if let PeerFrame::Ask { number, .. } = ask.frame {
                    node.owed.bounce(ask.from, PeerFrame::NotOwner { number, owner: Some(owner) });
                }
            }
        }
    }
}
