//! The gossip encoding of a node's [`QuorumState`].
use std::collections::BTreeSet;

use super::{MetadataError, encode_list, invalid_value, parse_list};
use orbweb_ownership::quorum::{
    Durability, MemberSet, Membership, NAMES_MAX, NameHash, Names, QuorumState, REMOVED_MAX,
    SETS_MAX,
};

/// Gossip key of the whole state: `COMMITTED;DURABILITY;FORMER NAME;VERSION:NAMES,…;REMOVED`, with hexadecimal numbers.
pub(super) const MEMBERSHIP: &str = "members";
/// Gossip key of the sets without their versions, for release 0.4: `NAMES,…`.
pub(super) const UNVERSIONED_SETS: &str = "stable";
const DURABILITIES: [(Durability, &str); 3] = [
    (Durability::Memory, "memory"),
    (Durability::Unsaved, "unsaved"),
    (Durability::Saved, "saved"),
];

/// Encodes the state. Gossip delivers keys in this order, so no peer mistakes this node for one of release 0.4.
pub(crate) fn encode(state: &QuorumState) -> [(&'static str, String); 2] {
    let Membership { committed, sets, removed } = &state.membership;
    let names = |set: &MemberSet| encode_list(set.names.iter().map(|name| name.0));
    let versioned: Vec<_> =
        sets.iter().map(|set| format!("{:x}:{}", set.version, names(set))).collect();
    let durability =
        DURABILITIES.iter().find(|(it, _)| *it == state.durability).map_or("", |(_, text)| text);
    let former_name = encode_list(state.former_name.map(|name| name.0).into_iter());
    let (versioned, removed) = (versioned.join(","), encode_list(removed.iter().map(|it| it.0)));
    [
        (MEMBERSHIP, format!("{committed:x};{durability};{former_name};{versioned};{removed}")),
        (UNVERSIONED_SETS, sets.iter().map(names).collect::<Vec<_>>().join(",")),
    ]
}

pub(super) fn parse<'a>(
    value_of: impl Fn(&str) -> Option<&'a str>,
) -> Result<QuorumState, MetadataError> {
    let (key, text, state) = match (value_of(MEMBERSHIP), value_of(UNVERSIONED_SETS)) {
        (Some(text), _) => (MEMBERSHIP, text, parse_versioned(text)),
        (None, Some(text)) => (UNVERSIONED_SETS, text, parse_unversioned(text)),
        (None, None) => return Ok(QuorumState::default()),
    };
    let fits = |state: &QuorumState| {
        state.membership.sets.iter().map(|set| set.names.len()).sum::<usize>() <= NAMES_MAX
    };
    state.filter(fits).ok_or_else(|| invalid_value(key, text))
}

/// Ignores further fields, which a later version may add.
fn parse_versioned(text: &str) -> Option<QuorumState> {
    // The bound leaves room for all later versions.
    let parse_version =
        |text: &str| u64::from_str_radix(text, 16).ok().filter(|it| *it < u64::MAX / 2);
    let parse_set = |text: &str| {
        let (version, names) = text.split_once(':')?;
        Some(MemberSet { version: parse_version(version)?, names: parse_names(names)? })
    };
    let mut fields = text.split(';');
    let committed = parse_version(fields.next()?)?;
    let (durability, former_name) = (fields.next()?, fields.next()?);
    let sets: BTreeSet<_> =
        fields.next()?.split_terminator(',').map(parse_set).collect::<Option<_>>()?;
    let removed = parse_list(MEMBERSHIP, fields.next().unwrap_or(""), NameHash).ok()?;
    (sets.len() <= SETS_MAX && removed.len() <= REMOVED_MAX).then_some(QuorumState {
        membership: Membership { committed, sets, removed },
        is_unversioned: false,
        durability: DURABILITIES.iter().find(|(_, it)| *it == durability)?.0,
        former_name: parse_names(former_name).map(|names| names[0]),
    })
}

fn parse_unversioned(text: &str) -> Option<QuorumState> {
    let parse_set = |names| Some(MemberSet { version: 0, names: parse_names(names)? });
    let sets = text.split(',').filter(|it| !it.is_empty()).map(parse_set).collect::<Option<_>>()?;
    let membership = Membership { sets, ..Membership::default() };
    Some(QuorumState { membership, is_unversioned: true, ..QuorumState::default() })
}

/// Returns `None` unless there is at least one name.
fn parse_names(text: &str) -> Option<Names> {
    parse_list(MEMBERSHIP, text, NameHash).ok().filter(|names| !names.is_empty())
}
