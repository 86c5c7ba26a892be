//! The part of the table that is read next. A long table is read part by part, because a read from its beginning passes
//! the places of all rows that were deleted there.
use tokio_postgres::types::{ToSql, Type};

use super::batch::OutboxRow;
use super::statements::ROWS_MAX;

/// See the module: the rows behind `after`, up to `last`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RowRange {
    /// The number of a row.
    pub after: i64,
    /// The number of a row.
    pub last: i64,
}

impl RowRange {
    /// The whole table.
    pub const FULL: Self = Self { after: i64::MIN, last: i64::MAX };

    /// Whether it begins at the beginning.
    pub fn is_full(&self) -> bool {
        *self == Self::FULL
    }

    /// The parameters of a statement that reads it.
    pub fn params(&self) -> [(&(dyn ToSql + Sync), Type); 2] {
        [(&self.after, Type::INT8), (&self.last, Type::INT8)]
    }

    /// Goes on behind these rows, and at the end from the beginning. `newest` is the last row that there was when the
    /// whole table was read. Later ones must wait: a transaction may have written one after another transaction was
    /// committed whose row has a lower number, and is before this span.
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
