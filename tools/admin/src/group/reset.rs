//! `quire group reset`: changes a group's committed offsets.

use clap::Args;
use quire_client::{Client, LiveReset};
use quire_command::advice;
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::group::confirmation::{ShownMove, ShownReset};
use quire_command::group::reset::{self, Plan, Request, Target, parse_shift};
use quire_command::group::running::find_unmoved;
use quire_command::group::{group_failure, parse_group_name};
use quire_command::offset_list::PositionOrOffsets;
use quire_command::output::{self, Align, Palette, Table, counted, thousands};
use quire_protocol::CollectBTree;
use serde::Serialize;

use super::pause::{self, WaitArg};
use crate::question;

/// Where a group is to go on.
#[derive(Debug, Args)]
#[group(id = "target", required = true, multiple = false, args = ["to", "shift", "undo"])]
#[command(after_help = "\
Positions: beginning, end, an offset (18422), -100 (the last hundred records of each partition),
a time (2013-06-13T08:00Z; UTC unless it says otherwise), a date (2013-06-13), an age (2h).
A list of offsets (0=711,1=698) moves only those partitions, of one topic.

Examples:
  quire group reset billing --to beginning --dry-run
  quire group reset billing --topic flights --to 2013-06-13
  quire group reset billing --shift -1000
  quire group reset billing --to 2h --live
  quire group reset billing -t orders -p 3 --to 18423 --forward-only --live
  quire group reset billing --undo")]
pub struct ResetArgs {
    /// Its name; without --live, a group that does not exist yet is made
    #[arg(value_parser = parse_group_name)]
    group: String,
    /// Only this topic; may be repeated [default: every topic that it has committed]
    #[arg(short, long, value_name = "TOPIC")]
    topic: Vec<String>,
    /// Only these partitions; may be repeated, or listed with commas
    #[arg(short, long, value_name = "N", value_delimiter = ',')]
    partition: Vec<u32>,
    /// The position to resume at; partitions that have no such offset go to their beginning or end
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    to: Option<PositionOrOffsets>,
    /// Move the committed offsets forward (+100) or back (-100), within the log
    #[arg(long, value_name = "±N", allow_hyphen_values = true, value_parser = parse_shift)]
    shift: Option<i64>,
    /// Go back to the offsets from before the last reset, or cancel it if it has not finished
    #[arg(long)]
    undo: bool,
    /// Leave partitions that have reached the position of --to, so that the command can be repeated
    #[arg(long, conflicts_with_all = ["shift", "undo"])]
    forward_only: bool,
    /// Move the group while its members run, and wait until they have the new offsets
    #[arg(long)]
    live: bool,
    #[command(flatten)]
    wait: WaitArg,
    /// Make a new group a share group; an existing one needs no flag
    #[arg(long)]
    share: bool,
    /// Only show what it would do
    #[arg(long)]
    dry_run: bool,
    /// Do not ask; a script needs this if the group would skip records, or after another warning
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &ResetArgs) -> Result<(), Failure> {
    let request = match &args.to {
        Some(PositionOrOffsets::Offsets(offsets)) => Request::to_offsets(&args.group, offsets.clone()),
        Some(PositionOrOffsets::Position(position)) => Request::new(&args.group, Target::To(*position)),
        None => Request::new(&args.group, args.shift.map_or(Target::Undo, Target::Shift)),
    };
    let request = request
        .only(args.topic.clone(), args.partition.clone())
        .live(args.live)
        .forward_only(args.forward_only);
    let mut plan = reset::plan(client, &request).await?;
    while plan.cancels_reset && !args.dry_run {
        if cancel_unfinished(client, args).await? {
            return Ok(());
        }
        plan = reset::plan(client, &request).await?;
    }

    if args.share && !plan.is_new_group && !plan.is_share_group {
        let what =
            format!("group \"{}\" is a consumer group, not a share group", output::one_line(&args.group));
        return Err(Failure::failed(what).hint("leave out --share, or choose another name"));
    }
    plan.notes.iter().for_each(|note| output::note(note));
    if plan.is_empty() {
        output::note(if args.dry_run { "nothing changed, a dry run" } else { "nothing changed" });
        return Ok(());
    }

    print_changes(args, &plan)?;
    if args.dry_run {
        let made = if plan.is_new_group { ": the group does not exist yet, and would be made" } else { "" };
        output::note(&format!("nothing changed, a dry run{made}"));
        return Ok(());
    }
    let is_skip = args.forward_only
        || request.target().is_skip(plan.changes.iter().map(|change| (change.from, change.to)));
    let question = confirmation_prompt(args, &plan);
    if !args.yes && (plan.has_side_effects || question::is_interactive()) {
        question::require_confirmation(&question, "nothing changed")?;
        let shown = ShownReset {
            moves: ShownMove::all_of(&plan),
            last_reset_at: plan.last_reset_at,
            is_live: args.live,
            is_skip,
        };
        if let Some(change) = shown.look_up_change(client, &args.group).await? {
            return Err(Failure::failed(format!("nothing changed: {change}")).hint("run the command again"));
        }
    }
    let (admin, forget) = (client.admin(), plan.forget.keys().copied().collect_set());
    if args.live && !plan.is_new_group {
        pause::note_if_empty(&pause::describe(client, &args.group).await?);
        let mut reset = LiveReset::to(plan.offsets());
        reset.forget = forget;
        reset.is_partial_undo = plan.is_partial_undo;
        reset.is_skip = is_skip;
        let change = admin.reset_running_group(&args.group, &reset).await;
        args.wait
            .for_members(&args.group, &change.map_err(|error| group_failure(&args.group, error))?)
            .await?;
        if let Some(what) = find_unmoved(&admin, &args.group, &plan.topics()).await {
            return Err(Failure::failed(format!("the offsets are written, but {what}"))
                .hint("do not repeat a --shift or an --undo")
                .hint("if the program stores its offsets outside Quire, stop the program, and change them there")
                .hint(format!(
                    "a busy member may still fetch the new offsets; check after its next commit: {}",
                    advice!("group describe {}", args.group)
                )));
        }
    } else if args.share && !args.undo {
        admin.reset_share_group(&args.group, &plan.offsets()).await?;
    } else {
        reset::commit(client, &args.group, &plan.offsets(), &forget, plan.is_partial_undo).await?;
    }
    let name = output::one_line(&args.group);
    output::note(&match plan.is_new_group {
        false if plan.is_paused => {
            format!("group {name} is paused, and continues from the new offsets when it is resumed")
        }
        false => format!("group {name} continues from the new offsets"),
        true => format!("there was no group {name}: it was made, and begins there"),
    });
    if args.live && !plan.is_share_group && !plan.is_paused {
        // The coordinator cannot tell whether a Kafka client uses the offsets that it has fetched.
        output::note(
            "if a consumer does not move, it may store its offsets outside Quire: change them there too",
        );
    }
    Ok(())
}

/// Returns `false` if the reset has written its offsets meanwhile. It asks no question, because the reset would continue during it.
async fn cancel_unfinished(client: &Client, args: &ResetArgs) -> Result<bool, Failure> {
    let cancelled = client.admin().cancel_group_reset(&args.group).await;
    let Some(change) = cancelled.map_err(|error| group_failure(&args.group, error))? else {
        return Ok(false);
    };
    output::note("the unfinished reset is cancelled, and the group keeps its offsets");
    args.wait.for_members(&args.group, &change).await?;
    Ok(true)
}

/// Returns the confirmation prompt, with the number of records that would be reread or skipped.
fn confirmation_prompt(args: &ResetArgs, plan: &Plan) -> String {
    let costs = plan.costs().map(|costs| format!(" It {costs}.")).unwrap_or_default();
    let (partitions, group) = (
        counted((plan.changes.len() + plan.forget.len()) as u64, "partition"),
        output::one_line(&args.group),
    );
    match plan.is_new_group {
        false => format!("move {partitions} of group {group}?{costs}"),
        true => format!("make group {group}, with {partitions}?"),
    }
}

fn print_changes(args: &ResetArgs, plan: &Plan) -> Result<(), Failure> {
    let moves = &plan.changes;
    if args.output.json {
        let moved = moves.iter().map(|it| (&it.topic, it.id, [it.from, Some(it.to), it.asked]));
        let forgotten = plan.forget.iter().map(|(id, it)| (&it.topic, *id, [it.from, None, None]));
        return moved.chain(forgotten).try_for_each(|(topic, id, offsets)| {
            let [from, to, asked] = offsets.map(|offset| offset.map(|it| it.0));
            let (group, partition) = (&args.group, id.partition.0);
            output::print_json(&MoveJson { group, topic, partition, from, to, asked, dry_run: args.dry_run })
        });
    }
    let mut table = Table::new(&[
        ("TOPIC", Align::Left),
        ("PART", Align::Right),
        (if args.share || plan.is_share_group { "START" } else { "COMMITTED" }, Align::Right),
        ("TO", Align::Right),
        ("RECORDS", Align::Right),
    ]);
    for to in moves {
        let from = to.from.map_or_else(|| "-".to_owned(), |offset| thousands(offset.0));
        let by = to.from.map_or_else(String::new, |from| {
            let sign = if to.to >= from { "+" } else { "-" };
            format!("{sign}{}", thousands(to.to.0.abs_diff(from.0)))
        });
        let mut cells = vec![to.topic.clone(), to.id.partition.to_string(), from, thousands(to.to.0), by];
        cells.extend(to.remark().map(|remark| format!("! {remark}")));
        table.row(cells);
    }
    for (id, forgotten) in &plan.forget {
        let from = forgotten.from.map_or_else(|| "-".to_owned(), |offset| thousands(offset.0));
        table.row(vec![
            forgotten.topic.clone(),
            id.partition.to_string(),
            from,
            "-".to_owned(),
            String::new(),
        ]);
    }
    output::print(&table.render(Palette::stdout()))
}

#[derive(Serialize)]
struct MoveJson<'a> {
    group: &'a str,
    topic: &'a str,
    partition: u32,
    from: Option<u64>,
    to: Option<u64>,
    asked: Option<u64>,
    dry_run: bool,
}
