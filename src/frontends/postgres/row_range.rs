//! The range of the table that is read next. A large table is read with keyset pagination, because a scan from its
//! start passes over the dead tuples of all deleted rows.
use tokio_postgres::types::{ToSql, Type};

use super::batch::OutboxRow;
use super::statements::ROWS_MAX;

/// The rows whose ids are greater than `after` and at most `last`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RowRange {
    /// The exclusive lower bound.
    pub after: i64,
    /// The inclusive upper bound.
    pub last: i64,
}

impl RowRange {
    /// The whole table.
    pub const FULL: Self = Self { after: i64::MIN, last: i64::MAX };

    /// Whether the range covers the whole table.
    pub fn is_full(&self) -> bool {
        *self == Self::FULL
    }

    /// The bounds, as statement parameters.
    pub fn params(&self) -> [(&(dyn ToSql + Sync), Type); 2] {
        [(&self.after, Type::INT8), (&self.last, Type::INT8)]
    }

    /// Advances past these rows, and restarts with the whole table at the end. `newest` is the highest id that existed
    /// when the whole table was read. Later rows must wait: such a row may have been written after the commit of
    /// another row that has a lower id and lies before this range.
    pub fn advance(&mut self, rows: &[OutboxRow], newest: Option<i64>) {
        let last = if self.is_full() { newest } else { Some(self.last) };
        *self = match (rows.last(), last) {
            (Some(row), Some(last)) if rows.len() == ROWS_MAX && row.id.number < last => {
                Self { after: row.id.number, last }
            }
            _ => Self::FULL,
        };
    }
}
