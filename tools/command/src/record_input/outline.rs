//! Counts and names the members of JSON without storing them, because a long line can have millions.

use std::fmt;

use serde::de::{IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

const NAMES_MAX: usize = 1000;

/// The top level of a JSON object or array.
#[derive(Default)]
pub(super) struct JsonOutline {
    pub members: usize,
    /// The names of an object's first members, sorted.
    pub names: Vec<String>,
}

impl JsonOutline {
    /// Returns an empty outline for anything else.
    pub(super) fn of(json: &[u8]) -> JsonOutline {
        serde_json::from_slice(json).unwrap_or_default()
    }

    pub(super) fn has_all(&self, wanted: &[&str]) -> bool {
        wanted.iter().all(|wanted| self.names.iter().any(|name| name == wanted))
    }
}

impl<'de> Deserialize<'de> for JsonOutline {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<JsonOutline, D::Error> {
        deserializer.deserialize_any(JsonOutline::default())
    }
}

impl<'de> Visitor<'de> for JsonOutline {
    type Value = JsonOutline;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut array: A) -> Result<JsonOutline, A::Error> {
        while array.next_element::<IgnoredAny>()?.is_some() {
            self.members += 1;
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<JsonOutline, A::Error> {
        while let Some((name, IgnoredAny)) = object.next_entry()? {
            self.members += 1;
            if self.members <= NAMES_MAX {
                self.names.push(name);
            }
        }
        self.names.sort();
        Ok(self)
    }
}
