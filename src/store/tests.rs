//! Which reads become requests.
use super::*;
use crate::delivery::core::{Core, Settings};
use crate::ownership::attendance::Sessions;
use crate::ownership::outlook::Outlook;
use crate::ownership::placement::Placement;
use crate::ownership::serving::Serving;
use crate::ownership::view::{Member, View};
use crate::protocol::ids::{Incarnation, NodeId};
use crate::protocol::value::KeySpace;

const SLOTS: u16 = 4;
const NOW: Millis = Millis(1_000);

/// The cores of a node that owns all slots.
fn owner() -> SharedCore {
    let id = NodeId { name: "a".parse().expect("a name"), incarnation: Incarnation(1) };
    let settings = Settings { slots: SLOTS, copies: 1, sessions: Sessions::default() };
    let (mut core, live) = (Core::new(id.incarnation, settings, 1), [id.incarnation].into());
    let names = [(id.incarnation, id.name.clone())].into();
    let view = View::new([Member { id, weight: 1 }]);
    let placement = Arc::new(Placement::compute(&view, SLOTS));
    let (planned, serving) = (placement.clone(), Serving::Full);
    let outlook =
        Outlook { view, placement, planned, live, names, copies: 1, serving, ..Outlook::default() };
    core.handle(Event::Outlook(outlook.into()), Millis(0), &mut Vec::new());
    core.handle(Event::Tick, NOW, &mut Vec::new());
    SharedCore::new(core.into())
}

#[test]
fn a_read_needs_a_request_only_while_the_cores_are_busy_or_behind_another_request() {
    let (cores, (sender, _mailbox)) = (owner(), CoreSender::channel());
    let own = OwnValues { cores: cores.clone(), clock: || NOW };
    let store = Store::new(sender.clone(), Some(own), ShardId(0), SLOTS);
    let key = ValueKey::new(KeySpace::Database(0), b"key").expect("a key");
    let first = store.read(key.clone());
    let _second = store.read_behind(Some(&first), key.clone());
    assert_eq!(sender.waiting(), 0);
    let busy = lock(&cores);
    let third = store.read(key.clone());
    drop(busy);
    assert_eq!(sender.waiting(), 1);
    let _fourth = store.read_behind(Some(&third), key);
    assert_eq!(sender.waiting(), 2);
}
