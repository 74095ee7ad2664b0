//! Gives the cells of a CSV row, which are all text, the types of their fields.

use serde_json::Value;

use crate::DataError;
use crate::json::{self, Json};
use crate::limits::DEPTH_MAX;
use crate::spreadsheet::Numbers;

/// The values that a top-level field accepts.
#[derive(Clone, Copy, Default)]
pub(crate) struct Column {
    pub takes_text: bool,
    pub takes_null: bool,
    pub numbers: Numbers,
}

impl Column {
    pub fn or(self, other: Self) -> Self {
        Self {
            takes_text: self.takes_text || other.takes_text,
            takes_null: self.takes_null || other.takes_null,
            numbers: self.numbers.or(other.numbers),
        }
    }

    /// Refuses a number that a spreadsheet has probably changed.
    pub fn check(self, cell: &str) -> Result<(), DataError> {
        if self.takes_text { Ok(()) } else { self.numbers.check(cell) }
    }

    pub fn ambiguity(self, cell: &str) -> Option<String> {
        if self.takes_text { None } else { self.numbers.ambiguity(cell) }
    }
}

/// A cell without a column stays text, and the encoder decides about it.
pub(crate) fn typed(row: &str, column: impl Fn(&str) -> Option<Column>) -> Result<String, DataError> {
    let mut members = Vec::new();
    for (name, cell) in Json::parse(row)?.members()? {
        let column = column(name).unwrap_or(Column { takes_text: true, ..Column::default() });
        let cell = cell.string().map_err(|error| error.in_field(name))?;
        column.check(cell).map_err(|error| error.in_field(name))?;
        let value = match cell {
            "" if column.takes_null => "null".to_owned(),
            cell if column.takes_text => Value::from(cell).to_string(),
            "" => continue,
            cell if ["true", "false"].iter().any(|word| word.eq_ignore_ascii_case(cell.trim())) => {
                cell.to_ascii_lowercase()
            }
            cell if json::check(cell, DEPTH_MAX).is_ok() => cell.to_owned(),
            cell => Value::from(cell).to_string(),
        };
        members.push(format!("{}:{value}", Value::from(name.as_str())));
    }
    Ok(format!("{{{}}}", members.join(",")))
}
