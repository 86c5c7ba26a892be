//! Agreement on the setting `values.groups`, which decides in which slot a key is. Patterns can only be appended. A new
//! one becomes *active* once all live members have it, and a node that lacks an active one must serve no values. Pure.
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The key groups of one node, by the hashes of their patterns.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyGroupState {
    /// The node's setting.
    pub configured: Vec<u16>,
    /// The groups that its cluster uses. `None` until it has seen a member that has joined.
    pub active: Option<Vec<u16>>,
}

impl KeyGroupState {
    /// How many patterns at the end of the setting aren't active yet. `None` if the setting lacks an active one.
    pub fn pending(&self) -> Option<usize> {
        let Some(active) = &self.active else { return Some(0) };
        self.configured.strip_prefix(&active[..]).map(<[u16]>::len)
    }

    /// Updates the active groups from those of the other live members. `is_running`: any member has joined.
    pub(super) fn observe<'a>(
        &mut self,
        others: impl Iterator<Item = &'a Self> + Clone,
        is_running: bool,
    ) {
        if !is_running {
            return;
        }
        let shared = |other: &Self| {
            self.configured.iter().zip(&other.configured).take_while(|(a, b)| a == b).count()
        };
        let common = others.clone().map(shared).min().unwrap_or(self.configured.len());
        let mut counts: BTreeMap<&[u16], usize> = BTreeMap::new();
        if others.clone().any(|other| other.configured != self.configured) {
            let theirs = others.filter_map(|other| other.active.as_deref());
            for active in theirs.chain(self.active.as_deref()) {
                *counts.entry(active).or_default() += 1;
            }
        }
        let most_used = counts.into_iter().max_by_key(|(active, count)| (*count, active.len()));
        self.active =
            Some(most_used.map_or(&self.configured[..common], |(active, _)| active).to_vec());
    }

    /// Encodes the state for gossip: `CONFIGURED` or `CONFIGURED,ACTIVE`, with four hexadecimal digits per group.
    pub(super) fn encode(&self) -> String {
        let encode = |ids: &Vec<u16>| {
            ids.iter().fold(String::new(), |mut text, id| {
                // Writing to a string can't fail.
                let _ = write!(text, "{id:04x}");
                text
            })
        };
        [&self.configured].into_iter().chain(&self.active).map(encode).collect::<Vec<_>>().join(",")
    }

    /// Returns `None` if a later version uses another format.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let parse = |list: &str| -> Option<Vec<u16>> {
            let starts = (0..list.len()).step_by(4);
            starts.map(|start| u16::from_str_radix(list.get(start..start + 4)?, 16).ok()).collect()
        };
        Some(match text.split_once(',') {
            Some((configured, active)) => {
                Self { configured: parse(configured)?, active: Some(parse(active)?) }
            }
            None => Self { configured: parse(text)?, active: None },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Restarts a node with this setting, lets all nodes gossip, and returns what is pending on each.
    fn restart(
        nodes: &mut [KeyGroupState],
        index: usize,
        configured: &[u16],
    ) -> Vec<Option<usize>> {
        nodes[index] = KeyGroupState { configured: configured.to_vec(), active: None };
        for index in (0..nodes.len()).cycle().take(2 * nodes.len()) {
            let mut others: Vec<_> =
                nodes.iter().map(|it| KeyGroupState::parse(&it.encode()).unwrap()).collect();
            assert_eq!(others.remove(index), nodes[index]);
            nodes[index].observe(others.iter(), true);
        }
        nodes.iter().map(KeyGroupState::pending).collect()
    }

    #[test]
    fn a_group_is_active_once_all_nodes_have_it_and_stays_so() {
        let mut nodes = vec![KeyGroupState { configured: vec![1], active: None }; 3];
        assert_eq!(restart(&mut nodes, 0, &[1, 2]), [Some(1), Some(0), Some(0)]);
        assert_eq!(restart(&mut nodes, 1, &[1, 2]), [Some(1), Some(1), Some(0)]);
        assert_eq!(restart(&mut nodes, 2, &[1, 2]), [Some(0); 3]);

        assert_eq!(restart(&mut nodes, 0, &[1]), [None, Some(0), Some(0)]);
        assert_eq!(restart(&mut nodes, 1, &[1]), [None, None, Some(0)]);
        assert_eq!(
            restart(&mut nodes, 1, &[2, 1]),
            [None, None, Some(0)],
            "the order decides, too"
        );
    }
}
