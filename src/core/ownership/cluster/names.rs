//! Set operations on sorted names.
pub(super) use orbweb_protocol::membership::{NameHash, Names};

pub(crate) fn sorted(names: impl Iterator<Item = NameHash>) -> Names {
    let mut names: Names = names.collect();
    names.sort_unstable();
    names.dedup();
    names
}

pub(super) fn contains(names: &Names, name: &NameHash) -> bool {
    names.binary_search(name).is_ok()
}

/// How many members of `set` are among the `names`.
pub(super) fn count_in(names: &Names, set: &Names) -> usize {
    set.iter().filter(|name| contains(names, name)).count()
}

pub(crate) fn is_majority(voters: &Names, set: &Names) -> bool {
    2 * count_in(voters, set) > set.len()
}
