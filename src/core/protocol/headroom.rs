//! How much more data a node accepts. Nodes gossip it, so that an owner can refuse a write before a follower would.

/// Whether a node has capacity for more data that it must keep.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Headroom {
    /// The node accepts everything.
    #[default]
    Enough,
    /// The node accepts everything, but its values have nearly used up their share. Owners evict cached keys.
    ValuesLow,
    /// The node refuses writes that make its values grow, and accepts all other data.
    ValuesFull,
    /// The node also refuses publications to streams, but still accepts small data: new streams and user records.
    Low,
    /// The node refuses all of these.
    Exhausted,
    /// The node refuses the same as with [`Headroom::Exhausted`], because it can't write to its disk and acknowledges only
    /// what is on the disk.
    DiskFailed,
}

impl Headroom {
    /// The next headroom when `used` of `max` bytes are in use. A level is regained only a sixteenth below the
    /// threshold at which it was lost, so that it doesn't flap.
    #[must_use]
    pub fn updated(self, used: u64, max: u64) -> Self {
        let reaches = |sixteenths: u64| used >= (max / 16).saturating_mul(sixteenths);
        match self {
            _ if reaches(17) => Self::Exhausted,
            Self::Exhausted if reaches(16) => Self::Exhausted,
            _ if reaches(16) => Self::Low,
            Self::Low | Self::Exhausted if reaches(15) => Self::Low,
            _ => Self::Enough,
        }
    }

    /// The next headroom when values use `used` of their `max` bytes, and all other data has enough memory. A level is
    /// regained a thirty-second below the threshold at which it was lost.
    #[must_use]
    pub fn updated_for_values(self, used: u64, max: u64) -> Self {
        let reaches = |parts: u64| used >= (max / 32).saturating_mul(parts);
        match self {
            _ if reaches(32) => Self::ValuesFull,
            _ if self >= Self::ValuesFull && reaches(31) => Self::ValuesFull,
            _ if reaches(30) || self >= Self::ValuesLow && reaches(29) => Self::ValuesLow,
            _ => Self::Enough,
        }
    }

    /// Whether memory is low or exhausted.
    pub fn is_low_on_memory(self) -> bool {
        matches!(self, Self::Low | Self::Exhausted)
    }

    /// All levels.
    pub const ALL: [Self; 6] = [
        Self::Enough,
        Self::ValuesLow,
        Self::ValuesFull,
        Self::Low,
        Self::Exhausted,
        Self::DiskFailed,
    ];
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headroom_has_hysteresis() {
        let mut headroom = Headroom::default();
        let mut at = |used| {
            headroom = headroom.updated(used, 1_600);
            headroom
        };
        assert_eq!(
            [1_599, 1_600, 1_500].map(&mut at),
            [Headroom::Enough, Headroom::Low, Headroom::Low]
        );
        assert_eq!(
            [1_499, 1_700, 1_600].map(&mut at),
            [Headroom::Enough, Headroom::Exhausted, Headroom::Exhausted]
        );
        assert_eq!([1_599, 1_499].map(&mut at), [Headroom::Low, Headroom::Enough]);
        assert_eq!([5_000, 0].map(&mut at), [Headroom::Exhausted, Headroom::Enough]);
    }
}
