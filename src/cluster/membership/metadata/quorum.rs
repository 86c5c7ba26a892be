//! The gossip encoding of a node's [`QuorumState`].
use std::collections::BTreeSet;

use super::{MetadataError, encode_list, invalid_value, parse_list};
use orbweb_members::quorum::{
    Durability, MemberSet, Membership, NAMES_MAX, NameHash, Names, QuorumState, REMOVED_MAX,
    SETS_MAX,
};

/// Gossip key of the whole state: `COMMITTED;DURABILITY;FORMER NAME;VERSION:NAMES,…;REMOVED;;;;WITNESSED`, with hexadecimal
/// numbers. Release 0.7 fills the three empty fields with `partition = "serve"`, and always the second of them.
pub(crate) const MEMBERSHIP: &str = "members";
const DURABILITIES: [(Durability, &str); 3] = [
    (Durability::Memory, "memory"),
    (Durability::Unsaved, "unsaved"),
    (Durability::Saved, "saved"),
];

/// The value of the key [`MEMBERSHIP`].
pub(crate) fn encode(state: &QuorumState) -> String {
    let Membership { committed, sets, removed, witnessed } = &state.membership;
    let names = |set: &MemberSet| encode_list(set.names.iter().map(|name| name.0));
    let versioned: Vec<_> =
        sets.iter().map(|set| format!("{:x}:{}", set.version, names(set))).collect();
    let durability =
        DURABILITIES.iter().find(|(it, _)| *it == state.durability).map_or("", |(_, text)| text);
    let former_name = encode_list(state.former_name.map(|name| name.0).into_iter());
    let (versioned, removed) = (versioned.join(","), encode_list(removed.iter().map(|it| it.0)));
    let witnessed = encode_list(witnessed.iter().map(|name| name.0));

    // Empty fields at the end are left out.
    let optional = format!(";;;{witnessed}");
    let optional = optional.trim_end_matches(';');
    format!("{committed:x};{durability};{former_name};{versioned};{removed};{optional}")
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
    let abstains = fields.nth(1).is_some_and(|size| !size.is_empty());
    let witnessed = parse_list(MEMBERSHIP, fields.nth(1).unwrap_or(""), NameHash).ok()?;

    let fits = sets.len() <= SETS_MAX && removed.len() <= REMOVED_MAX;
    fits.then_some(QuorumState {
        membership: Membership { committed, sets, removed, witnessed },
        durability: DURABILITIES.iter().find(|(_, it)| *it == durability)?.0,
        former_name: parse_names(former_name).map(|names| names[0]),
        abstains,
    })
}

/// Returns `None` unless there is at least one name.
fn parse_names(text: &str) -> Option<Names> {
    parse_list(MEMBERSHIP, text, NameHash).ok().filter(|names| !names.is_empty())
}
