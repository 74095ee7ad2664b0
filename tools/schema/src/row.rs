//! Gives the cells of a CSV row, which are all text, the types of their fields.

use serde_json::Value;

use crate::DataError;
use crate::json::{self, Json};
use crate::limits::DEPTH_MAX;

/// The values that a top-level field accepts.
#[derive(Clone, Copy, Default)]
pub(crate) struct Column {
    pub takes_text: bool,
    pub takes_null: bool,
}

impl Column {
    pub fn or(self, other: Self) -> Self {
        Self {
            takes_text: self.takes_text || other.takes_text,
            takes_null: self.takes_null || other.takes_null,
        }
    }
}

/// A cell without a column stays text, and the encoder decides about it.
pub(crate) fn typed(row: &str, column: impl Fn(&str) -> Option<Column>) -> Result<String, DataError> {
    let mut members = Vec::new();
    for (name, cell) in Json::parse(row)?.members()? {
        let Column { takes_text, takes_null } =
            column(name).unwrap_or(Column { takes_text: true, takes_null: false });
        let value = match cell.string().map_err(|error| error.in_field(name))? {
            "" if takes_null => "null".to_owned(),
            cell if takes_text => Value::from(cell).to_string(),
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
