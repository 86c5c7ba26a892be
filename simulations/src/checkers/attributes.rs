//! I1 for user attributes on whole nodes. Attributes outlive connections: each has the last acknowledged value, or the
//! value of a write with an unknown result (I12).
use anyhow::ensure;

use crate::harness::history::History;

pub(crate) fn check(history: &History) -> anyhow::Result<()> {
    for (client, attribute) in &history.attributes {
        let Some(read) = attribute.last_read else {
            anyhow::bail!("I1: client {client} got no response for its attribute");
        };
        let (last, unknown) =
            (attribute.last_acknowledged(), read.is_some_and(|value| attribute.is_unknown(value)));
        ensure!(
            read == last || unknown,
            "I1: client {client} read {read:?}, but {last:?} was acknowledged last"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attribute_has_the_last_acknowledged_or_an_unknown_write() {
        let mut history = History::default();
        let attribute = history.attributes.entry(3).or_default();
        for _ in 0..4 {
            attribute.send();
        }
        attribute.acknowledge(1);
        attribute.acknowledge(3);
        let mut reads = |read| {
            history.attributes.entry(3).or_default().last_read = read;
            check(&history).is_ok()
        };
        let nothing = [None, Some(None)].map(&mut reads);
        assert_eq!(nothing, [false, false]);
        let values = [1, 2, 3, 4, 5].map(|value| reads(Some(Some(value))));
        assert_eq!(values, [false, true, true, true, false]);
    }
}
