//! Set operations on sorted names.
pub(crate) use orbweb_primitives::membership::{NameHash, Names};

/// Sorts names, and drops duplicates.
pub fn sorted(names: impl Iterator<Item = NameHash>) -> Names {
    let mut names: Names = names.collect();
    names.sort_unstable();
    names.dedup();
    names
}

pub(crate) fn contains(names: &Names, name: &NameHash) -> bool {
    names.binary_search(name).is_ok()
}

/// How many members of `set` are among the `names`.
pub(crate) fn count_in(names: &Names, set: &Names) -> usize {
    set.iter().filter(|name| contains(names, name)).count()
}

/// Whether the `voters` are a majority of a set: more than half of its members, or exactly half with the casting vote.
/// Any two majorities of one set share a member.
pub fn is_majority(voters: &Names, set: &Names) -> bool {
    let has_casting_vote = casting_vote(set).is_some_and(|holder| contains(voters, &holder));
    2 * count_in(voters, set) + usize::from(has_casting_vote) > set.len()
}

/// The member that decides an even split of a set. A set of an odd size has none.
pub fn casting_vote(set: &Names) -> Option<NameHash> {
    set.first().copied().filter(|_| set.len().is_multiple_of(2))
}
