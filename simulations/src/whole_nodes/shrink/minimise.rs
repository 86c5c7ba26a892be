//! Finds a minimal sublist that still reproduces a failure: delta debugging (Zeller and Hildebrandt, "Simplifying and
//! isolating failure-inducing input", 2002). The algorithm is pure: the caller tests each candidate.

/// Returns the index of the first candidate that reproduces the failure. An error ends the search.
pub(super) type FindFailing<'a, T> = dyn FnMut(&[Vec<T>]) -> anyhow::Result<Option<usize>> + 'a;

/// Returns a subsequence of `items` that reproduces the failure, and stops doing so if any one item is removed.
pub(super) fn minimise<T: Clone>(
    items: Vec<T>,
    find_failing: &mut FindFailing<'_, T>,
) -> anyhow::Result<Vec<T>> {
    if find_failing(&[Vec::new()])?.is_some() {
        return Ok(Vec::new());
    }
    let (mut list, mut chunks) = (items, 2);
    while list.len() > 1 {
        chunks = chunks.min(list.len());
        let size = list.len().div_ceil(chunks);
        let mut candidates: Vec<Vec<T>> = list.chunks(size).map(<[T]>::to_vec).collect();
        let chunk_count = candidates.len();
        // With two chunks, each is the complement of the other.
        candidates.extend(
            (0..chunk_count)
                .filter(|_| chunk_count > 2)
                .map(|chunk_index| complement(&list, size, chunk_index)),
        );
        match find_failing(&candidates)? {
            Some(found) => {
                list = candidates.swap_remove(found);
                chunks = if found < chunk_count { 2 } else { (chunks - 1).max(2) };
            }
            None if size == 1 => break,
            None => chunks *= 2,
        }
    }
    Ok(list)
}

/// The list without one of its chunks of this size.
fn complement<T: Clone>(list: &[T], size: usize, chunk_index: usize) -> Vec<T> {
    let kept = list.chunks(size).enumerate().filter(|(index, _)| *index != chunk_index);
    kept.flat_map(|(_, chunk)| chunk.to_vec()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The smallest list for which `reproduces` is true, and the number of candidates tried.
    fn smallest(length: u32, reproduces: impl Fn(&[u32]) -> bool) -> (Vec<u32>, usize) {
        let mut tried = 0;
        let mut find_failing = |lists: &[Vec<u32>]| {
            tried += lists.len();
            Ok(lists.iter().position(|list| reproduces(list)))
        };
        let found = minimise((0..length).collect(), &mut find_failing).expect("nothing fails");
        (found, tried)
    }

    #[test]
    fn unneeded_items_are_removed() {
        for needed in [&[3][..], &[0, 15], &[2, 7, 8], &[0, 1, 2, 3], &[]] {
            let (found, _) = smallest(16, |list| needed.iter().all(|item| list.contains(item)));
            assert_eq!(found, needed);
        }
    }

    #[test]
    fn the_result_is_minimal_even_if_items_depend_on_each_other() {
        // Three consecutive items, or 12 with any other.
        let reproduces = |list: &[u32]| {
            list.windows(3).any(|of| of[0] + 2 == of[2]) || (list.contains(&12) && list.len() == 2)
        };
        let (found, _) = smallest(13, reproduces);
        assert!(reproduces(&found), "{found:?}");
        for removed in &found {
            let less: Vec<u32> = found.iter().copied().filter(|item| item != removed).collect();
            assert!(!reproduces(&less), "{found:?} without {removed}");
        }
    }

    #[test]
    fn a_single_item_is_found_in_logarithmic_time() {
        let (found, tried) = smallest(64, |list| list.contains(&50));
        assert_eq!(found, [50]);
        assert!(tried <= 2 * 6 + 1, "{tried}");
    }

    #[test]
    fn an_error_ends_the_search() {
        let mut find_failing = |_: &[Vec<u8>]| anyhow::bail!("no process");
        assert!(minimise(vec![1, 2], &mut find_failing).is_err());
    }
}
