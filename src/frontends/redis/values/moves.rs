//! Moves a member to a collection in another slot. It leaves its source first, so no two clients get it. Until it is in
//! its target, a value of its own holds it. If the moving node fails, the owner of that value completes the move. So a
//! failure never loses a member, but can leave it in both collections.
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::collections::OpResult;
use super::record_partial_write;
use crate::resp::Resp;
use orbweb_client::store::{Store, StoreError, with_own_timeout};
use orbweb_protocol::collection::{CollectionKind, CollectionOp, End, ListOp, MemberOp};
use orbweb_protocol::msgpack;
use orbweb_protocol::time::OWNER_TIMEOUT_MS;
use orbweb_protocol::value::{KeySpace, Ttl, ValueEdit, ValueKey, ValueStep};

/// How often a node looks for held members. One that it finds twice was interrupted: its requests have timed out.
const SWEEP_INTERVAL: Duration = Duration::from_millis(2 * OWNER_TIMEOUT_MS);

/// A set, or an end of a list.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Place {
    pub(super) key: ValueKey,
    pub(super) end: Option<End>,
}

impl Place {
    fn insertion(&self, member: &Bytes) -> ValueStep {
        let op = match self.end {
            Some(end) => CollectionOp::List(ListOp::Push {
                end,
                elements: vec![member.clone()],
                if_exists: false,
            }),
            None => CollectionOp::Any(
                CollectionKind::Set,
                MemberOp::Insert(vec![(member.clone(), Bytes::new())]),
            ),
        };
        ValueStep::new(self.key.clone(), op.into())
    }
}

/// The name of the value that holds a member: a random number, and the target.
#[derive(Serialize, Deserialize)]
struct HolderName(u64, Place);

/// Moves a member that `removal` takes from its source. Returns false if another client has taken it first.
pub(super) async fn move_member(
    store: &Store,
    places: [Place; 2],
    member: &Bytes,
    removal: CollectionOp,
) -> Result<bool, Resp> {
    // With the client's longer timeout, a step could still run after a sweep has completed the move.
    with_own_timeout(move_with_holder(store, places, member, removal)).await
}

async fn move_with_holder(
    store: &Store,
    [source, target]: [Place; 2],
    member: &Bytes,
    removal: CollectionOp,
) -> Result<bool, Resp> {
    store.stats().cross_slot.add(1);
    let name = rmp_serde::to_vec(&HolderName(rand::random(), target.clone())).unwrap_or_default();
    let holder = ValueKey::new(KeySpace::MOVES, &name)?;
    let hold = ValueStep::new(holder.clone(), ValueEdit::Set(member.clone(), Ttl::Infinite));
    store.run_step(hold).await.map_err(|error| interrupted(store, error))?;
    let run = async |step| match store.run_step(step).await {
        Err(error @ StoreError::OutcomeUnknown) => Err(interrupted(store, error)),
        outcome => Ok(outcome.map_err(Resp::from).and_then(OpResult::try_from)),
    };
    let result = match run(ValueStep::new(source.key.clone(), removal.into())).await? {
        Ok(removed) if removed.has_changed() => match run(target.insertion(member)).await? {
            Ok(_) => Ok(true),
            Err(refusal) => {
                // If the source refuses it too, it stays held until the target accepts it.
                run(source.insertion(member)).await?.map_err(|error| {
                    record_partial_write(store, &error);
                    Resp::static_error("ERR the outcome is unknown: the member is moved once the target accepts it")
                })?;
                Err(refusal)
            }
        },
        removal => removal.map(|_| false),
    };
    if let Err(error) = store.run_step(ValueStep::new(holder, ValueEdit::Delete)).await {
        record_partial_write(store, &error.into());
    }
    result
}

fn interrupted(store: &Store, error: StoreError) -> Resp {
    if error == StoreError::OutcomeUnknown {
        record_partial_write(store, &error.into());
    }
    error.into()
}

/// Completes the interrupted moves whose members this node holds. It never returns.
pub(crate) async fn complete_interrupted_moves(store: &Store) {
    let mut seen = BTreeSet::new();
    loop {
        sleep(SWEEP_INTERVAL).await;
        let held: BTreeSet<_> = store.owned_moves().into_iter().collect();
        for holder in held.intersection(&seen) {
            if let Ok(Some(target)) = complete(store, holder).await {
                tracing::warn!(key = %target.name().escape_ascii(), "redis.move_completed");
            }
        }
        seen = held;
    }
}

/// Returns the target, if the member was still held and is there now.
async fn complete(store: &Store, holder: &ValueKey) -> Result<Option<ValueKey>, Resp> {
    let (held, name) = (store.read(holder.clone()).await?.value, msgpack::decode(holder.name()));
    let (Some(held), Ok(HolderName(_, mut target))) = (held, name) else { return Ok(None) };
    target.key = store.layout().await?.current.place(target.key);
    OpResult::try_from(store.run_step(target.insertion(&held.bytes)).await?)?;
    store.run_step(ValueStep::new(holder.clone(), ValueEdit::Delete)).await?;
    Ok(Some(target.key))
}
