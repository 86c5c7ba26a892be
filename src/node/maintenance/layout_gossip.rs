//! Gossips the layout that this node knows, and adopts later ones from the other members. So a node seldom has to read
//! the layout from a slot, or to be refused by an owner first.
use std::collections::BTreeSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tokio::sync::{mpsc, watch};

use orbweb_client::store::ClusterConditions;
use orbweb_membership::{Command, Snapshot};
use orbweb_protocol::value::ClusterLayout;

/// A larger layout isn't gossiped: one message must carry all metadata of a node.
const TEXT_BYTES_MAX: usize = 16 << 10;

/// Runs until membership stops.
pub(in crate::node) async fn run(
    conditions: Arc<ClusterConditions>,
    mut snapshots: watch::Receiver<Arc<Snapshot>>,
    commands: mpsc::Sender<Command>,
) {
    let (mut layouts, mut announced) = (conditions.watch_layout(), String::new());
    loop {
        let snapshot = snapshots.borrow_and_update().clone();
        let texts = snapshot.members.iter().filter_map(|member| member.metadata.layout.as_ref());
        for text in texts.filter(|text| **text != announced).collect::<BTreeSet<_>>() {
            if let Some(layout) =
                STANDARD.decode(text).ok().and_then(|it| ClusterLayout::decode(&it))
            {
                conditions.adopt_layout(layout);
            }
        }
        let known = layouts.borrow_and_update().clone();
        let text = known.map(|layout| STANDARD.encode(layout.encode()));
        if let Some(text) = text.filter(|text| *text != announced && text.len() <= TEXT_BYTES_MAX) {
            announced.clone_from(&text);
            let _stopped = commands.send(Command::AnnounceLayout(text)).await;
        }
        tokio::select! {
            changed = snapshots.changed() => if changed.is_err() { return },
            _ = layouts.changed() => {}
        }
    }
}
