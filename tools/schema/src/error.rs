//! The errors for a schema and for a value. Both may quote users' text.

use std::fmt;

use crate::limits::DEPTH_MAX;

/// A schema cannot be read or is not valid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SchemaError(pub(crate) String);

impl SchemaError {
    pub(crate) fn new(reason: impl fmt::Display) -> Self {
        Self(reason.to_string())
    }

    pub(crate) fn within(self, place: impl fmt::Display) -> Self {
        Self(format!("{place}: {self}"))
    }
}

/// A key or value does not fit its schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct DataError {
    /// Steps such as `.name` and `[2]`, the innermost first.
    path: Vec<String>,
    reason: String,
}

impl DataError {
    /// The path of the field, such as `items[2].price`. `None` means the whole value.
    pub fn field(&self) -> Option<String> {
        const STEPS_AT_EACH_END: usize = 8;
        let mut steps: Vec<&str> = self.path.iter().rev().map(String::as_str).collect();
        if steps.len() > 2 * STEPS_AT_EACH_END {
            steps.splice(STEPS_AT_EACH_END..steps.len() - STEPS_AT_EACH_END, [".…"]);
        }
        let path = steps.concat();
        (!path.is_empty()).then(|| path.strip_prefix('.').unwrap_or(&path).to_owned())
    }

    pub(crate) fn new(reason: impl fmt::Display) -> Self {
        Self { path: Vec::new(), reason: reason.to_string() }
    }

    pub(crate) fn too_deep() -> Self {
        Self::new(format!("the value is nested more than {DEPTH_MAX} levels deep"))
    }

    pub(crate) fn too_large(bytes_max: usize) -> Self {
        Self::new(format!("the value expands to more than {bytes_max} bytes"))
    }

    pub(crate) fn missing() -> Self {
        Self::new("this required field is missing")
    }

    pub(crate) fn in_field(mut self, name: &str) -> Self {
        self.path.push(format!(".{}", excerpt(name, 80)));
        self
    }

    pub(crate) fn in_item(mut self, index: usize) -> Self {
        self.path.push(format!("[{index}]"));
        self
    }
}

impl fmt::Display for DataError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.field() {
            Some(field) => write!(f, "field {field}: {}", self.reason),
            None => f.write_str(&self.reason),
        }
    }
}

pub(crate) fn excerpt(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The first names of a list, for a message.
pub(crate) fn listed(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut names = names.into_iter();
    let first: Vec<_> = names.by_ref().take(20).map(|name| excerpt(name.as_ref(), 120)).collect();
    first.join(", ") + if names.next().is_some() { ", …" } else { "" }
}
