//! `quire mirror status`: the progress, lag and halts of mirrors.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use clap::Args;
use quire_client::mirror::{MirrorState, MirroredTopic, TopicSelection};
use quire_client::{Client, Offset};
use quire_command::advice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::mirror::losses::{list_losses, list_restore_points, may_lack_offsets};
use quire_command::mirror::{
    CopyState, CopySummary, by_source, failover_text, format_age, group_warnings, list_problems, source_text,
};
use quire_command::output::{self, Align, Palette, Table, counted, thousands};
use quire_command::time;
use quire_protocol::CollectBTree;

use super::{LINES_MAX, format_warnings, json};
use crate::waiting::Waiting;

/// How long `--wait` waits for group offsets whose copy fails.
const OFFSETS_WAIT_MAX: Duration = Duration::from_secs(60);

/// Which mirrors to show.
#[derive(Debug, Args)]
#[command(after_help = "\
LAG counts the offsets that are left to copy, and BEHIND is the time since the copy was last complete.
With a Quire source, the first lines say how much a failover would lose.
Without topics, --wait also waits for the first copy of the groups' offsets. If that copy fails, the wait ends after a minute.
The command exits with 1 after such a wait, and if a partition is halted.

Examples:
  quire mirror status
  quire mirror status orders
  quire mirror status --wait --timeout 2h")]
pub struct StatusArgs {
    /// Show each partition of these topics [default: a line for each mirror]
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Wait until the mirrors have caught up, or a partition halts
    #[arg(long)]
    wait: bool,
    /// Stop waiting after this long, and exit with 1
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration, requires = "wait")]
    timeout: Option<Duration>,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &StatusArgs) -> Result<Exit, Failure> {
    let selection =
        if args.topics.is_empty() { TopicSelection::All } else { TopicSelection::Named(args.topics.clone()) };
    let topics = match args.wait {
        true => wait_caught_up(client, &selection, args.timeout).await?,
        false => client.admin().describe_mirrors(&selection).await?,
    };
    let (state, palette) = (CopySummary::of(&topics).state, Palette::stdout());
    if args.output.json {
        topics.iter().try_for_each(|topic| json::print_topic(topic, &topic.group_offsets_warnings))?;
    } else if topics.is_empty() {
        output::note(&format!("no mirrors yet   next: {}", advice!("mirror check SOURCE --config FILE")));
    } else {
        let table = if args.topics.is_empty() {
            format_topics(&topics, palette)
        } else {
            format_partitions(&topics, palette)
        };
        output::print(&format!("{}{table}{}", format_sources(&topics), format_problems(&topics, palette)))?;
        next_step(state).iter().for_each(|step| output::note(step));
    }

    let has_waited_in_vain =
        args.wait && selection == TopicSelection::All && topics.iter().any(awaits_offsets);
    Ok(if state == CopyState::Halted || (state == CopyState::CaughtUp && has_waited_in_vain) {
        Exit::Failed
    } else {
        Exit::Done
    })
}

async fn wait_caught_up(
    client: &Client,
    selection: &TopicSelection,
    limit: Option<Duration>,
) -> Result<Vec<MirroredTopic>, Failure> {
    let mut waiting = Waiting::new(limit);
    let mut caught_up_at = None;
    loop {
        let topics = waiting.retry(async || client.admin().describe_mirrors(selection).await).await?;
        let summary = CopySummary::of(topics.iter().filter(|topic| topic.state != MirrorState::Writable));
        let reason = match summary.state {
            CopyState::CaughtUp if topics.iter().any(awaits_point) => {
                "the first restore point is being copied".to_owned()
            }
            // The offsets have one age for a whole source, so another mirror could keep named topics waiting forever.
            CopyState::CaughtUp if *selection == TopicSelection::All && topics.iter().any(awaits_offsets) => {
                // One unreadable group fails every round. The status then shows the error.
                if caught_up_at.get_or_insert_with(Instant::now).elapsed() >= OFFSETS_WAIT_MAX
                    && topics.iter().any(|topic| topic.group_offsets_error.is_some())
                {
                    return Ok(topics);
                }
                match topics.iter().find_map(|topic| topic.group_offsets_error.as_ref()) {
                    Some(error) => format!("the group offsets are not copied yet: {error}"),
                    None => "the group offsets are not copied yet".to_owned(),
                }
            }
            CopyState::Promoted | CopyState::CaughtUp | CopyState::Halted | CopyState::Returning => {
                return Ok(topics);
            }
            CopyState::Retrying => list_problems(&topics).swap_remove(0),
            CopyState::Copying | CopyState::Promoting => summary.text(),
        };
        waiting.pause(&reason).await?;
    }
}

/// Until its first restore point, committed readers see no record of a topic with transactions, and a failover may tear them.
fn awaits_point(topic: &MirroredTopic) -> bool {
    topic.state == MirrorState::Copying
        && topic.restore_point.as_ref().is_some_and(|point| point.time.is_none())
}

fn awaits_offsets(topic: &MirroredTopic) -> bool {
    topic.state == MirrorState::Copying && may_lack_offsets(topic)
}

fn next_step(state: CopyState) -> Option<String> {
    match state {
        CopyState::Promoted | CopyState::Halted => None,
        CopyState::CaughtUp => Some(format!(
            "to switch over: {}, stop the applications, then {}",
            advice!("mirror compare --config FILE"),
            advice!("mirror promote --all")
        )),
        CopyState::Copying | CopyState::Promoting => {
            Some(format!("to follow it: {}", advice!("mirror status --wait")))
        }
        CopyState::Returning => Some(format!("to finish the return, repeat: {}", advice!("mirror return"))),
        CopyState::Retrying => {
            Some(format!("to test the source: {}", advice!("mirror check SOURCE --config FILE")))
        }
    }
}

/// Formats a line for each source that still has read-only mirrors.
pub(crate) fn format_sources(topics: &[MirroredTopic]) -> String {
    by_source(topics)
        .iter()
        .map(|(source, topics)| {
            let failover = failover_text(topics).map(|text| format!(" {text}\n")).unwrap_or_default();
            format!("mirror of {source}: {}\n{failover}", source_text(topics))
        })
        .collect()
}

fn format_problems(topics: &[MirroredTopic], palette: Palette) -> String {
    let of_offsets = |it: &MirroredTopic| {
        Some(format!("group offsets of {}: {}", it.source, it.group_offsets_error.as_ref()?))
    };
    let of_groups =
        topics.iter().filter_map(of_offsets).collect_set().into_iter().chain(group_warnings(topics));
    [list_problems(topics), of_groups.collect(), list_restore_points(topics), list_losses(topics)]
        .map(|lines| format_warnings(lines, palette))
        .concat()
}

/// Formats a row for each topic. Of many topics, only those that need attention most are shown.
fn format_topics(topics: &[MirroredTopic], palette: Palette) -> String {
    let mut rows: Vec<_> = topics.iter().map(|topic| (topic, CopySummary::of([topic]))).collect();
    let mut rest = String::new();
    if rows.len() > LINES_MAX && !output::is_verbose() {
        rows.sort_by_key(|(_, summary)| Reverse((summary.state, summary.lag_records)));
        let hidden = rows.split_off(LINES_MAX - 1);
        let states = hidden.chunk_by(|a, b| a.1.state == b.1.state);
        let states = Vec::from_iter(
            states.map(|same| format!("{} {}", thousands(same.len() as u64), same[0].1.state.name())),
        );
        rest = format!(
            " … and {}, which -v shows: {}\n",
            counted(hidden.len() as u64, "more topic"),
            states.join(", ")
        );
    }
    let mut table = Table::new(&[
        ("TOPIC", Align::Left),
        ("SOURCE", Align::Left),
        ("PARTITIONS", Align::Right),
        ("LAG", Align::Right),
        ("BEHIND", Align::Right),
        ("STATE", Align::Left),
    ])
    .optional_columns(&["SOURCE", "PARTITIONS"]);
    for (topic, summary) in rows {
        let [lag, behind] = lag_cells(topic, summary.lag_records, summary.lag);
        let state = state_cell(topic, summary.state, &summary.state_text(), palette);
        table.row(vec![
            topic.name.clone(),
            topic.source.clone(),
            thousands(topic.partitions.len() as u64),
            lag,
            behind,
            state,
        ]);
    }
    table.render(palette) + &rest
}

fn format_partitions(topics: &[MirroredTopic], palette: Palette) -> String {
    let mut table = Table::new(&[
        ("TOPIC", Align::Left),
        ("PART", Align::Right),
        ("COPIED TO", Align::Right),
        ("SOURCE END", Align::Right),
        ("LAG", Align::Right),
        ("BEHIND", Align::Right),
        ("STATE", Align::Left),
    ])
    .optional_columns(&["SOURCE END", "COPIED TO"]);
    let cell = |offset: Option<Offset>| offset.map_or_else(|| "-".to_owned(), |it| thousands(it.0));
    for topic in topics {
        for it in &topic.partitions {
            let ([lag, behind], state) =
                (lag_cells(topic, it.lag_records(), it.lag), CopyState::of(topic, it));
            let at = it
                .promotion_offset
                .map(|offset| format!(" at offset {}", thousands(offset.0)))
                .unwrap_or_default();
            let state = state_cell(topic, state, &format!("{}{at}", state.name()), palette);
            table.row(vec![
                topic.name.clone(),
                it.partition.to_string(),
                cell(it.copied_to),
                cell(it.source_end),
                lag,
                behind,
                state,
            ]);
        }
    }
    table.render(palette)
}

fn lag_cells(topic: &MirroredTopic, records: Option<u64>, time: Option<Duration>) -> [String; 2] {
    let cells = [records.map(thousands), time.map(format_age)];
    cells.map(|cell| cell.filter(|_| topic.state == MirrorState::Copying).unwrap_or_else(|| "-".to_owned()))
}

fn state_cell(topic: &MirroredTopic, state: CopyState, text: &str, palette: Palette) -> String {
    match state {
        CopyState::Halted => palette.bad(text).into_owned(),
        CopyState::Retrying => palette.warning(text).into_owned(),
        _ if topic.is_forced => format!("{text} (forced)"),
        _ => text.to_owned(),
    }
}
