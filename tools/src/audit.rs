//! `quire audit`: reads the audit log, and prints the records that match the filters.

use std::io::{self, BufWriter, Write};

use clap::{Args, ValueEnum};
use futures_util::FutureExt;
use quire_client::{Client, ConsumeError, ConsumedRecord, Consumer, ErrorCode, Position};
use quire_command::choice::ClusterChoice;
use quire_command::failure::{Exit, Failure};
use quire_command::output::{self, counted, one_line, thousands};
use quire_command::position::{self, PositionArg};
use quire_command::signals::StopSignals;
use quire_command::{connect, printable, time};
use quire_protocol::{AUDIT_TOPIC, Timestamp};
use serde_json::{Map, Value};

use crate::consume::{RECORDS_PER_STOP_CHECK, RETRY_TIMEOUT, SkippedBatches, consume_failure};

/// The columns' titles and widths. The widths are fixed, because lines are printed as they arrive.
const COLUMNS: [(&str, usize); 7] =
    [("TIME", 24), ("BROKER", 6), ("USER", 12), ("FROM", 22), ("ACTION", 18), ("RESULT", 7), ("WHAT", 0)];

/// Read the audit log: changes, logins and refusals.
#[derive(Debug, Args)]
#[command(after_help = "\
The brokers need the option audit.enabled. Administrators may read the log, and users after
'quire acl add USER consume --topic __quire_audit'. Positions are those of 'quire consume'.

Examples:
  quire audit --from 1h
  quire audit --user billing --result refused
  quire audit --action topic.delete,acl --from 2026-12-01 --json
  quire audit --from end --follow")]
pub struct AuditArgs {
    /// Where to start: a time, an age (2h), an offset, or -100 for the last hundred records
    #[arg(long, value_name = "POSITION", default_value = "beginning", allow_hyphen_values = true)]
    from: PositionArg,
    /// Where to stop, before the record there
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    until: Option<PositionArg>,
    /// Only what this user did or tried; may be repeated
    #[arg(long, value_name = "NAME")]
    user: Vec<String>,
    /// Only these actions, such as login or topic.delete; topic means all that begin with "topic."
    #[arg(long, value_name = "ACTION", value_delimiter = ',')]
    action: Vec<String>,
    /// Only these results
    #[arg(long, value_name = "RESULT", value_delimiter = ',')]
    result: Vec<AuditResult>,
    /// Keep printing new records
    #[arg(long, conflicts_with = "until")]
    follow: bool,
    /// Write one JSON object a line
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum AuditResult {
    Ok,
    Refused,
    Failed,
    Unknown,
}

/// A record's fields. Those of later versions are kept.
struct AuditRecord(Map<String, Value>);

/// Writes the matching records to standard output, then their count to standard error.
///
/// # Errors
/// If no broker has ever audited, or the user may not read the log.
pub async fn run(choice: &ClusterChoice, args: &AuditArgs) -> Result<Exit, Failure> {
    position::reject_reversed(args.from, args.until)?;
    connect::with_client(choice, async |client| print_records(client, args).await).await
}

async fn print_records(client: &Client, args: &AuditArgs) -> Result<Exit, Failure> {
    let mut consumer = start_consumer(client, args).await?;
    let mut stop = StopSignals::listen()?;
    let mut out = BufWriter::new(io::stdout().lock());
    let (mut read, mut printed, mut foreign, mut skipped) = (0_u64, 0, 0, SkippedBatches::default());
    let exit = loop {
        let next = match consumer.next().now_or_never() {
            Some(next) => next,
            None => {
                out.flush()?;
                tokio::select! {
                    next = consumer.next() => next,
                    () = stop.stop() => break Exit::Interrupted,
                    () = output::stdout_closed() => return Err(Failure::OutputClosed),
                }
            }
        };
        match next.map(|next| next.map(|record| AuditRecord::parse(&record))) {
            None => break Exit::Done,
            Some(Err(error)) => skipped.count_or_fail(error)?,
            Some(Ok(None)) => foreign += 1,
            Some(Ok(Some(record))) if args.matches(&record) => {
                if printed == 0 && !args.json {
                    writeln!(out, "{}", align(COLUMNS.map(|(title, _)| title.to_owned())))?;
                }
                writeln!(out, "{}", if args.json { record.into_json() } else { record.to_line() })?;
                printed += 1;
            }
            Some(Ok(Some(_))) => {}
        }
        read += 1;
        if read.is_multiple_of(RECORDS_PER_STOP_CHECK) && stop.stop().now_or_never().is_some() {
            break Exit::Interrupted;
        }
    };
    out.flush()?;
    output::note(&counted(printed, "record"));
    if foreign > 0 {
        let what = counted(foreign, "record");
        output::note(&format!(
            "warning: skipped {what} of another format; see them with: quire consume {AUDIT_TOPIC}"
        ));
    }
    Ok(skipped.exit_code(exit))
}

async fn start_consumer(client: &Client, args: &AuditArgs) -> Result<Consumer, Failure> {
    let consumer = client.consumer().topic(AUDIT_TOPIC).from(args.from.0).follow(args.follow);
    let consumer = match args.until.map(|until| until.0) {
        _ if args.follow => consumer.retry_timeout(RETRY_TIMEOUT),
        // A broker may append its records late, so earlier events can follow the first record of that time.
        None | Some(Position::Timestamp(_)) => consumer.until(Position::End),
        Some(until) => consumer.until(until),
    };
    consumer.build().await.map_err(|error| match error {
        ConsumeError::Broker(error) if error.code() == Some(ErrorCode::UnknownTopic) => Failure::failed(
            format!("the cluster has no audit log: the topic \"{AUDIT_TOPIC}\" does not exist"),
        )
        .hint(
            "restart every broker with QUIRE_AUDIT_ENABLED=true, \
             or with \"enabled = true\" in the section [audit] of its configuration",
        ),
        other => consume_failure("consume", AUDIT_TOPIC, other),
    })
}

impl AuditArgs {
    fn matches(&self, record: &AuditRecord) -> bool {
        let (time, action) = (record.time("time"), record.text("action").unwrap_or_default());
        let is_action = |wanted: &String| {
            action.strip_prefix(wanted.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        let is_user = |wanted: &String| record.text("principal") == Some(wanted);
        let is_result = |wanted: &AuditResult| {
            wanted.to_possible_value().is_some_and(|it| Some(it.get_name()) == record.text("result"))
        };
        // A record that counts repeated events covers the time from `since` to `time`.
        let first = record.time("since").or(time);
        !matches!(self.from.0, Position::Timestamp(from) if time < Some(from))
            && !matches!(self.until, Some(PositionArg(Position::Timestamp(until))) if first >= Some(until))
            && (self.user.is_empty() || self.user.iter().any(is_user))
            && (self.action.is_empty() || self.action.iter().any(is_action))
            && (self.result.is_empty() || self.result.iter().any(is_result))
    }
}

impl AuditRecord {
    /// Returns `None` for a record that no broker has written.
    fn parse(record: &ConsumedRecord) -> Option<AuditRecord> {
        let mut fields = Map::from_iter([("offset".to_owned(), record.offset.0.into())]);
        fields.extend(serde_json::from_slice::<Map<String, Value>>(record.value.as_deref()?).ok()?);
        Some(AuditRecord(fields)).filter(|it| it.time("time").is_some() && it.text("action").is_some())
    }

    fn text(&self, field: &str) -> Option<&str> {
        self.0.get(field)?.as_str()
    }

    fn number(&self, field: &str) -> Option<u64> {
        self.0.get(field)?.as_u64()
    }

    fn time(&self, field: &str) -> Option<Timestamp> {
        self.0.get(field)?.as_i64().map(Timestamp)
    }

    fn into_json(self) -> String {
        printable::escape_json(&Value::Object(self.0).to_string())
    }

    /// Returns one line without control characters, also for a pipe: a name must not be able to forge a line.
    fn to_line(&self) -> String {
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
        let from: Vec<_> = ["address", "protocol"].iter().filter_map(|field| self.text(field)).collect();
        one_line(&align([
            self.time("time").map(time::show).unwrap_or_default(),
            self.number("broker").map(|id| id.to_string()).unwrap_or_default(),
            self.text("principal").map_or("-".to_owned(), quote_unless_plain),
            if from.is_empty() { "-".to_owned() } else { from.join(" ") },
            self.text("action").unwrap_or_default().to_owned(),
            self.text("result").unwrap_or_default().to_owned(),
            what.join(" "),
        ]))
    }
}

/// Quotes a name that could be mistaken for other columns, or for no name.
fn quote_unless_plain(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.@*/:".contains(c);
    match name.chars().all(is_plain) && !matches!(name, "" | "-") {
        true => name.to_owned(),
        false => format!("{name:?}"),
    }
}

fn align(cells: [String; COLUMNS.len()]) -> String {
    let padded: Vec<_> =
        cells.iter().zip(COLUMNS).map(|(cell, (_, width))| format!("{cell:width$}")).collect();
    padded.join("  ").trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: AuditArgs,
    }

    /// A count from 1970-01-02 to 1970-01-04.
    fn counted_refusal() -> AuditRecord {
        let record = json!({
            "time": 3 * 86_400_000, "broker": 2, "principal": "billing", "address": "127.0.0.1", "protocol": "kafka",
            "action": "topic.read", "resource": "a\n\u{1b}[1m\u{202e}", "result": "refused", "error": "NOT_AUTHORIZED",
            "details": {"x": ["\u{9b}"]}, "count": 1200, "since": 86_400_000,
        });
        AuditRecord(serde_json::from_value(record).expect("an object"))
    }

    #[test]
    fn every_filter_must_match() {
        for (flags, matches) in [
            ("--user other --user billing --action topic --result failed,refused", true),
            ("--action login,topic.read --from 1970-01-04", true),
            ("--until 1970-01-03", true),
            ("--until 1970-01-02", false),
            ("--from 1970-01-05", false),
            ("--user bill", false),
            ("--action top", false),
            ("--user billing --result ok", false),
        ] {
            let line = Line::try_parse_from(["audit"].into_iter().chain(flags.split(' '))).expect("valid");
            assert_eq!(line.args.matches(&counted_refusal()), matches, "{flags}");
        }
    }

    #[test]
    fn no_control_character_is_printed() {
        let line = counted_refusal().to_line();
        let what = r#""a\n\u{1b}[1m\u{202e}" x=["\u{9b}"] (NOT_AUTHORIZED) [1,200 times since 1970-01-02"#;
        assert!(line.contains(what), "{line}");
        assert!(!counted_refusal().into_json().contains(char::is_control));
    }
}
