//! Values that are constant over spans of time.

/// A start and an end time, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TimeRange {
    pub(super) from_ms: u64,
    pub(super) to_ms: u64,
}

/// An optional value that changes over time.
pub(super) struct Track<T> {
    current: Option<(u64, T)>,
    spans: Vec<(TimeRange, T)>,
}

impl<T> Default for Track<T> {
    fn default() -> Self {
        Self { current: None, spans: Vec::new() }
    }
}

impl<T: PartialEq> Track<T> {
    /// Sets the value from `at_ms` on.
    pub(super) fn set(&mut self, at_ms: u64, value: Option<T>) {
        if self.current.as_ref().map(|(_, current)| current) == value.as_ref() {
            return;
        }
        if let Some((from_ms, previous)) = self.current.take() {
            self.spans.push((TimeRange { from_ms, to_ms: at_ms }, previous));
        }
        self.current = value.map(|value| (at_ms, value));
    }

    /// Whether there has ever been a value.
    pub(super) fn has_started(&self) -> bool {
        self.current.is_some() || !self.spans.is_empty()
    }

    /// Closes the last span at `end_ms`, and returns all spans.
    pub(super) fn finish(mut self, end_ms: u64) -> Vec<(TimeRange, T)> {
        self.set(end_ms, None);
        self.spans
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_consecutive_values_form_one_span() {
        let mut track = Track::default();
        for (at_ms, value) in [(1, Some('a')), (2, Some('a')), (5, None), (7, Some('b'))] {
            track.set(at_ms, value);
        }
        let range = |from_ms, to_ms| TimeRange { from_ms, to_ms };
        assert_eq!(track.finish(9), [(range(1, 5), 'a'), (range(7, 9), 'b')]);
    }
}
