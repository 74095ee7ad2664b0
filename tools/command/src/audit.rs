//! Parses, filters and describes the records of the audit log.

use clap::Args;
use quire_client::Position;
use quire_protocol::nearest::nearest;
use quire_protocol::{AUDIT_TOPIC, CollectBTree, Offset, Timestamp, audit_actions};
use serde_json::{Map, Value};

use crate::failure::Failure;
use crate::output::thousands;
use crate::position::PositionArg;
use crate::{printable, time};

/// The results that a record can have.
pub const RESULTS: [&str; 4] = ["ok", "refused", "failed", "unknown"];
const DAY_MS: i64 = 24 * 60 * 60 * 1000;

/// Selects records of the audit log.
#[derive(Debug, Args)]
pub struct AuditFilter {
    /// Where to start: a time, an age (2h), an offset, or -100 for the last hundred records
    #[arg(long, value_name = "POSITION", default_value = "beginning", allow_hyphen_values = true)]
    pub from: PositionArg,
    /// Where to stop, before the record there; a date means its midnight in UTC
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    pub until: Option<PositionArg>,
    /// Only what this user did or tried; may be repeated
    #[arg(long, value_name = "NAME")]
    pub user: Vec<String>,
    /// Only these actions, such as login or topic.delete; topic means all that begin with "topic."
    #[arg(long, value_name = "ACTION", value_delimiter = ',')]
    pub action: Vec<String>,
    /// Only records about this topic, group, user or other resource, by its whole name; may be repeated
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    pub resource: Vec<String>,
    /// Only these results
    #[arg(long, value_name = "RESULT", value_delimiter = ',', value_parser = RESULTS)]
    pub result: Vec<String>,
}

/// A record's fields. Those of later versions are kept.
pub struct AuditRecord(Map<String, Value>);

impl AuditFilter {
    /// Rejects an action that no record can have, because an empty result would suggest that the action never happened.
    ///
    /// # Errors
    /// If an action is unknown.
    pub fn check_actions(&self) -> Result<(), Failure> {
        let actions = audit_actions::all().collect_set();
        let families = actions.iter().filter_map(|action| action.split('.').next()).collect_set();
        let known = || families.iter().copied().chain(actions.iter().map(String::as_str));
        let mut wanted = self.action.iter().map(|action| action.trim());
        let Some(unknown) = wanted.find(|wanted| !known().any(|action| action == *wanted)) else {
            return Ok(());
        };

        let failure = Failure::usage(format!("{unknown:?} is not an action of the audit log"));
        Err(match nearest(unknown, known()) {
            Some(near) => failure.hint(format!("did you mean {near:?}?")),
            None => failure.hint(format!(
                "write a whole action, such as topic.delete, or its first word: {}",
                Vec::from_iter(families.iter().copied()).join(", ")
            )),
        })
    }

    /// Explains the filters that can hide records which the user expects. The notes contain no user's text.
    pub fn list_notes(&self, has_matches: bool) -> Vec<String> {
        let mut notes = Vec::new();
        if let Some(PositionArg(Position::Timestamp(until))) = self.until
            && until.0 % DAY_MS == 0
        {
            notes.push(format!(
                "the search ends at {}: a date means its midnight in UTC; to include that day, give the next date",
                time::show(until)
            ));
        }
        if !has_matches && (!self.user.is_empty() || !self.resource.is_empty()) {
            notes.push("a user or a resource matches only by its whole name".to_owned());
        }
        notes
    }

    /// Returns the position before which all matching records lie.
    pub fn end(&self) -> Position {
        match self.until.map(|until| until.0) {
            // A broker may append its records late, so earlier events can follow the first record of that time.
            None | Some(Position::Timestamp(_)) => Position::End,
            Some(until) => until,
        }
    }

    /// Whether a record between `from` and [`AuditFilter::end`] is selected.
    pub fn matches(&self, record: &AuditRecord) -> bool {
        let (time, action) = (record.time("time"), record.text("action").unwrap_or_default());
        let is_action = |wanted: &String| {
            action.strip_prefix(wanted.trim()).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        let is_resource = |wanted: &str| {
            record.text("resource") == Some(wanted)
                || record.other_names().any(|name| name == wanted)
                || record.changes_permission_on(wanted)
        };
        // Kafka writes a principal as `User:alice`.
        let is_user = |wanted: &str| {
            let names = [Some(wanted), wanted.strip_prefix("User:")];
            record.text("principal").is_some_and(|principal| names.contains(&Some(principal)))
        };
        // A record that counts repeated events covers the time from `since` to `time`.
        let first = record.time("since").or(time);
        !matches!(self.from.0, Position::Timestamp(from) if time < Some(from))
            && !matches!(self.until, Some(PositionArg(Position::Timestamp(until))) if first >= Some(until))
            && (self.user.is_empty() || spellings(&self.user).any(is_user))
            && (self.action.is_empty() || self.action.iter().any(is_action))
            && (self.resource.is_empty() || spellings(&self.resource).any(is_resource))
            && (self.result.is_empty()
                || self.result.iter().any(|result| record.text("result") == Some(result)))
    }
}

/// Returns each name as it is and trimmed. A pasted name often ends with a space, but a group's name may really have one.
fn spellings(names: &[String]) -> impl Iterator<Item = &str> {
    names.iter().flat_map(|name| [name.as_str(), name.trim()])
}

impl AuditRecord {
    /// Returns `None` for a record that no broker has written.
    pub fn parse(offset: Offset, value: &[u8]) -> Option<AuditRecord> {
        let mut fields = Map::from_iter([("offset".to_owned(), offset.0.into())]);
        fields.extend(serde_json::from_slice::<Map<String, Value>>(value).ok()?);
        Some(AuditRecord(fields)).filter(|it| it.time("time").is_some() && it.text("action").is_some())
    }

    /// Returns the further names that a restore or an undeletion gives to a topic's records, or takes them from.
    fn other_names(&self) -> impl Iterator<Item = &str> {
        let details: &[&str] = match self.text("action") {
            Some("archive.restore") => &["topic", "as"],
            Some("topic.undelete") => &["deleted_as", "set_aside_as"],
            _ => &[],
        };
        details.iter().filter_map(|detail| self.0.get("details")?.get(detail)?.as_str())
    }

    /// Whether the record adds or removes a permission on this name, or on a prefix of it.
    fn changes_permission_on(&self, resource: &str) -> bool {
        if !matches!(self.text("action"), Some("acl.add" | "acl.remove")) {
            return false;
        }
        let detail = |name: &str| self.0.get("details")?.get(name)?.as_str();
        let prefix =
            if detail("pattern_type") == Some("prefixed") { detail("name") } else { detail("prefix") };
        detail("name") == Some(resource)
            || prefix.is_some_and(|prefix| !prefix.is_empty() && resource.starts_with(prefix))
    }

    /// Returns a field that is a string.
    pub fn text(&self, field: &str) -> Option<&str> {
        self.0.get(field)?.as_str()
    }

    /// Returns a field that is a whole number.
    pub fn number(&self, field: &str) -> Option<u64> {
        self.0.get(field)?.as_u64()
    }

    /// Returns a field that is a time.
    pub fn time(&self, field: &str) -> Option<Timestamp> {
        self.0.get(field)?.as_i64().map(Timestamp)
    }

    /// Returns all fields and the offset as one line of JSON.
    pub fn into_json(self) -> String {
        printable::escape_json(&Value::Object(self.0).to_string())
    }

    /// Returns the client's address and protocol. A broker's own events have none.
    pub fn origin(&self) -> Option<String> {
        let parts: Vec<_> = ["address", "protocol"].iter().filter_map(|field| self.text(field)).collect();
        (!parts.is_empty()).then(|| parts.join(" "))
    }

    /// Describes the resource, the details, the error and the count. The text may have control characters.
    pub fn describe(&self) -> String {
        let mut what = Vec::from_iter(self.text("resource").map(quote_unless_plain));
        for (name, value) in self.0.get("details").and_then(Value::as_object).into_iter().flatten() {
            what.push(format!(
                "{name}={}",
                value.as_str().map_or_else(|| value.to_string(), quote_unless_plain)
            ));
        }
        what.extend(self.text("error").map(|error| format!("({error})")));
        if let Some((count, since)) = self.number("count").zip(self.time("since")) {
            what.push(format!("[{} times since {}]", thousands(count), time::show(since)));
        }
        if self.0.contains_key("truncated") {
            what.push("[truncated]".to_owned());
        }
        what.join(" ")
    }
}

/// Returns the failure for a cluster in which no broker has ever audited.
pub fn missing_log_failure() -> Failure {
    Failure::failed(format!("the cluster has no audit log: the topic \"{AUDIT_TOPIC}\" does not exist")).hint(
        "restart every broker with QUIRE_AUDIT_ENABLED=true, \
             or with \"enabled = true\" in the section [audit] of its configuration",
    )
}

/// Quotes a name that could be mistaken for other columns, or for no name.
pub fn quote_unless_plain(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.@*/:".contains(c);
    match name.chars().all(is_plain) && !matches!(name, "" | "-") {
        true => name.to_owned(),
        false => format!("{name:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_explain_a_date_and_a_name_without_matches() {
        let notes = |until: &str, resource: &[&str], has_matches| {
            let filter = AuditFilter {
                from: PositionArg(Position::Beginning),
                until: until.parse().ok(),
                user: Vec::new(),
                action: Vec::new(),
                resource: resource.iter().map(|name| (*name).to_owned()).collect(),
                result: Vec::new(),
            };
            filter.list_notes(has_matches).concat()
        };
        assert!(notes("2026-12-01", &[], true).starts_with("the search ends at 2026-12-01T00:00:00Z"));
        assert!(notes("end", &["ord"], false).ends_with("by its whole name"));
        assert_eq!([notes("2026-12-01T08:00", &["orders"], true), notes("end", &[], false)], ["", ""]);
    }
}
