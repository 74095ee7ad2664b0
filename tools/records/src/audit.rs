//! `quire audit`: reads the audit log, and prints the records that match the filters.

use std::io::{self, BufWriter, Write};

use clap::Args;
use futures_util::FutureExt;
use quire_client::{Client, ConsumeError, Consumer, ErrorCode};
use quire_command::CommandFuture;
use quire_command::audit::{AuditFilter, AuditRecord, missing_log_failure, quote_unless_plain};
use quire_command::choice::ClusterChoice;
use quire_command::failure::{Exit, Failure};
use quire_command::output::{self, counted, one_line};
use quire_command::retry::FOLLOW_RETRY_TIMEOUT;
use quire_command::signals::StopSignals;
use quire_command::{advice, connect, position, time};
use quire_protocol::AUDIT_TOPIC;

use crate::consume::{RECORDS_PER_STOP_CHECK, SkippedBatches, consume_failure};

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
    #[command(flatten)]
    filter: AuditFilter,
    /// Keep printing new records
    #[arg(long, conflicts_with = "until")]
    follow: bool,
    /// Write one JSON object a line
    #[arg(long)]
    json: bool,
}

/// Writes the matching records to standard output, then their count to standard error.
///
/// # Errors
/// If no broker has ever audited, or the user may not read the log.
pub fn run<'a>(choice: &'a ClusterChoice, args: &'a AuditArgs) -> CommandFuture<'a> {
    Box::pin(async move {
        position::reject_reversed(args.filter.from, args.filter.until)?;
        args.filter.check_actions()?;
        connect::with_client(choice, async |client| print_records(client, args).await).await
    })
}

async fn print_records(client: &Client, args: &AuditArgs) -> Result<Exit, Failure> {
    let mut consumer = start_consumer(client, args).await?;
    let mut stop = StopSignals::listen()?;
    let mut out = BufWriter::new(io::stdout().lock());
    let (mut read, mut printed, mut foreign, mut skipped) = (0_u64, 0, 0, SkippedBatches::default());
    let mut exit = loop {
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
        match next.map(|next| next.map(|record| AuditRecord::parse(record.offset, record.value.as_deref()?)))
        {
            None => break Exit::Done,
            Some(Err(error)) => skipped.count_or_fail(error)?,
            Some(Ok(None)) => foreign += 1,
            Some(Ok(Some(record))) if args.filter.matches(&record) => {
                if printed == 0 && !args.json {
                    writeln!(out, "{}", align(COLUMNS.map(|(title, _)| title.to_owned())))?;
                }
                writeln!(out, "{}", if args.json { record.into_json() } else { format_line(&record) })?;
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
    for note in args.filter.list_notes(printed > 0) {
        output::note(&note);
    }
    if foreign > 0 {
        let what = counted(foreign, "record");
        output::note(&format!(
            "warning: skipped {what} of another format; see them with: {}",
            advice!("consume {}", AUDIT_TOPIC)
        ));
        if exit == Exit::Done {
            exit = Exit::Failed;
        }
    }
    Ok(skipped.exit_code(exit))
}

async fn start_consumer(client: &Client, args: &AuditArgs) -> Result<Consumer, Failure> {
    let consumer = client.consumer().topic(AUDIT_TOPIC).from(args.filter.from.0).follow(args.follow);
    let consumer = if args.follow {
        consumer.retry_timeout(FOLLOW_RETRY_TIMEOUT)
    } else {
        consumer.until(args.filter.end())
    };
    let started =
        consumer.build().await.and_then(|mut consumer| consumer.take_start_error().map_or(Ok(consumer), Err));
    started.map_err(|error| match error {
        ConsumeError::Broker(error) if error.code() == Some(ErrorCode::UnknownTopic) => missing_log_failure(),
        other => consume_failure("consume", AUDIT_TOPIC, other),
    })
}

/// Returns one line without control characters, also for a pipe: a name must not be able to forge a line.
fn format_line(record: &AuditRecord) -> String {
    one_line(&align([
        record.time("time").map(time::show).unwrap_or_default(),
        record.number("broker").map(|id| id.to_string()).unwrap_or_default(),
        record.text("principal").map_or("-".to_owned(), quote_unless_plain),
        record.origin().unwrap_or("-".to_owned()),
        record.text("action").unwrap_or_default().to_owned(),
        record.text("result").unwrap_or_default().to_owned(),
        record.describe(),
    ]))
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
        AuditRecord::parse(quire_client::Offset(0), record.to_string().as_bytes())
            .expect("it has a time and an action")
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
            ("--user User:billing", true),
            ("--resource a", false),
            ("--resource b --resource a\n\u{1b}[1m\u{202e}", true),
            ("--action top", false),
            ("--user billing --result ok", false),
        ] {
            let line = Line::try_parse_from(["audit"].into_iter().chain(flags.split(' '))).expect("valid");
            assert_eq!(line.args.filter.matches(&counted_refusal()), matches, "{flags}");
        }
    }

    #[test]
    fn a_resource_selects_the_permissions_on_its_name_and_its_prefixes() {
        let line = Line::try_parse_from(["audit", "--resource", "payroll"]).expect("valid");
        for (details, matches) in [
            (json!({"pattern_type": "literal", "name": "payroll"}), true),
            (json!({"pattern_type": "literal", "name": "pay"}), false),
            (json!({"pattern_type": "prefixed", "name": "pay"}), true),
            (json!({"role": "consume", "prefix": "pay"}), true),
            (json!({"role": "consume", "prefix": ""}), false),
        ] {
            let record =
                json!({"time": 1, "action": "acl.add", "resource": "ann", "details": details}).to_string();
            let record = AuditRecord::parse(quire_client::Offset(0), record.as_bytes())
                .expect("it has a time and an action");
            assert_eq!(line.args.filter.matches(&record), matches, "{details}");
        }
    }

    #[test]
    fn no_control_character_is_printed() {
        let line = format_line(&counted_refusal());
        let what = r#""a\n\u{1b}[1m\u{202e}" x=["\u{9b}"] (NOT_AUTHORIZED) [1,200 times since 1970-01-02"#;
        assert!(line.contains(what), "{line}");
        assert!(!counted_refusal().into_json().contains(char::is_control));
    }
}
