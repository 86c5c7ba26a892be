//! The gossip encoding of a node's [`QuorumState`].
use std::collections::BTreeSet;

use super::{MetadataError, encode_list, invalid_value, parse_list};
use orbweb_members::quorum::{
    Durability, EARLIER_MEMBERS_MAX, MemberSet, Membership, NAMES_MAX, NameHash, Names,
    QuorumState, REMOVED_MAX, SETS_MAX,
};
use orbweb_protocol::ids::NodeId;

/// Gossip key of the whole state: `COMMITTED;DURABILITY;FORMER NAME;VERSION:NAMES,…;REMOVED;MISSING;SIZE;EARLIER;WITNESSED`,
/// with hexadecimal numbers. `EARLIER` is `NAME:INCARNATION,…`.
pub(crate) const MEMBERSHIP: &str = "members";
const DURABILITIES: [(Durability, &str); 3] = [
    (Durability::Memory, "memory"),
    (Durability::Unsaved, "unsaved"),
    (Durability::Saved, "saved"),
];

/// The value of the key [`MEMBERSHIP`].
pub(crate) fn encode(state: &QuorumState) -> String {
    let Membership { committed, sets, removed, earlier, witnessed } = &state.membership;
    let names = |set: &MemberSet| encode_list(set.names.iter().map(|name| name.0));
    let versioned: Vec<_> =
        sets.iter().map(|set| format!("{:x}:{}", set.version, names(set))).collect();
    let durability =
        DURABILITIES.iter().find(|(it, _)| *it == state.durability).map_or("", |(_, text)| text);
    let former_name = encode_list(state.former_name.map(|name| name.0).into_iter());
    let (versioned, removed) = (versioned.join(","), encode_list(removed.iter().map(|it| it.0)));
    let missing = encode_list(state.missing.iter().map(|name| name.0));
    let size = state.size.map_or(String::new(), |size| format!("{size:x}"));
    let earlier: Vec<_> =
        earlier.iter().map(|it| format!("{}:{}", it.name, it.incarnation)).collect();
    let witnessed = encode_list(witnessed.iter().map(|name| name.0));

    // Empty fields at the end are left out.
    let optional = format!(";{size};{};{witnessed}", earlier.join(","));
    let optional = optional.trim_end_matches(';');
    format!("{committed:x};{durability};{former_name};{versioned};{removed};{missing}{optional}")
}

pub(super) fn parse<'a>(
    value_of: impl Fn(&str) -> Option<&'a str>,
) -> Result<QuorumState, MetadataError> {
    let Some(text) = value_of(MEMBERSHIP) else { return Ok(QuorumState::default()) };
    let fits = |state: &QuorumState| {
        state.membership.sets.iter().map(|set| set.names.len()).sum::<usize>() <= NAMES_MAX
    };
    parse_fields(text).filter(fits).ok_or_else(|| invalid_value(MEMBERSHIP, text))
}

/// Ignores further fields, which a later version may add.
fn parse_fields(text: &str) -> Option<QuorumState> {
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
    let missing = parse_list(MEMBERSHIP, fields.next().unwrap_or(""), NameHash).ok()?;
    let size = fields.next().and_then(|size| u16::from_str_radix(size, 16).ok());
    let earlier = fields.next().unwrap_or("").split_terminator(',');
    let earlier: Vec<_> = earlier.map(parse_node).collect::<Option<_>>()?;
    let witnessed = parse_list(MEMBERSHIP, fields.next().unwrap_or(""), NameHash).ok()?;

    let fits = sets.len() <= SETS_MAX
        && removed.len() <= REMOVED_MAX
        && earlier.len() <= EARLIER_MEMBERS_MAX;
    fits.then_some(QuorumState {
        membership: Membership { committed, sets, removed, earlier, witnessed },
        durability: DURABILITIES.iter().find(|(_, it)| *it == durability)?.0,
        former_name: parse_names(former_name).map(|names| names[0]),
        missing,
        size,
    })
}

fn parse_node(text: &str) -> Option<NodeId> {
    let (name, incarnation) = text.split_once(':')?;
    Some(NodeId { name: name.parse().ok()?, incarnation: incarnation.parse().ok()? })
}

/// Returns `None` unless there is at least one name.
fn parse_names(text: &str) -> Option<Names> {
    parse_list(MEMBERSHIP, text, NameHash).ok().filter(|names| !names.is_empty())
}
