//! The results of `quire mirror check`, and their text.

use std::collections::{BTreeMap, BTreeSet};

use quire_command::output::{self, Palette, one_line};
use serde::Serialize;
use serde_json::{Value, json};

/// The most names that the text lists for one finding, without `-v`.
const NAMES_SHOWN_MAX: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    Ok,
    /// Something does not carry over, or could not be checked.
    Warning,
    /// A mirror would fail or halt.
    Problem,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Subject {
    Connection,
    Topics,
    Records,
    Settings,
    Groups,
    Permissions,
    Users,
    Quotas,
    Destination,
}

/// Each sentence once, with the topics, groups or users that it concerns.
#[derive(Debug, Default)]
pub(super) struct Findings(BTreeMap<(Subject, Level, String), BTreeSet<String>>);

impl Findings {
    pub(super) fn add(&mut self, level: Level, subject: Subject, message: impl ToString) {
        self.0.entry((subject, level, message.to_string())).or_default();
    }

    pub(super) fn add_for(&mut self, name: &str, level: Level, subject: Subject, message: impl ToString) {
        self.0.entry((subject, level, message.to_string())).or_default().insert(name.to_owned());
    }

    /// Reports that `count` things passed, unless there are none.
    pub(super) fn passed(&mut self, subject: Subject, action: &str, count: usize, noun: &str) {
        if count > 0 {
            self.add(Level::Ok, subject, format!("{action} {}", output::counted(count as u64, noun)));
        }
    }

    pub(super) fn count(&self, level: Level) -> u64 {
        self.0.keys().filter(|(_, found, _)| *found == level).count() as u64
    }

    pub(super) fn to_json(&self) -> Value {
        Value::from_iter(self.0.iter().map(|((subject, level, message), names)| {
            json!({ "level": level, "subject": subject, "message": message, "names": names })
        }))
    }

    pub(super) fn render(&self, palette: Palette) -> String {
        let shown = if output::is_verbose() { usize::MAX } else { NAMES_SHOWN_MAX };
        let mut text = String::new();
        for ((subject, level, message), names) in &self.0 {
            let level = match level {
                Level::Ok => palette.good("ok     "),
                Level::Warning => palette.warning("warning"),
                Level::Problem => palette.bad("problem"),
            };
            text +=
                &format!("{level}  {:11}  {}\n", format!("{subject:?}").to_lowercase(), one_line(message));
            let mut list = Vec::from_iter(names.iter().take(shown).map(|name| one_line(name)));
            list.extend(
                (names.len() > shown).then(|| format!("and {} more (-v lists all)", names.len() - shown)),
            );
            if !list.is_empty() {
                text += &format!("{:24}{}\n", "", list.join(", "));
            }
        }
        text
    }
}
