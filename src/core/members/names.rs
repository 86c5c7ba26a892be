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

/// Whether more than half of the members of `set` are among the `voters`.
pub fn is_majority(voters: &Names, set: &Names) -> bool {
    2 * count_in(voters, set) > set.len()
}
