//! Resets a group's offsets. The confirmation carries the offsets of the dry run, because the end of a log keeps moving.

use std::collections::BTreeSet;
use std::sync::Arc;

use maud::{Html, html};
use quire_client::{
    ErrorCode, GroupDescription, LiveReset, Offset, PartitionIndex, Position, Timestamp, TopicPartition,
};
use quire_command::failure::Failure;
use quire_command::group::confirmation::{ShownMove, ShownReset};
use quire_command::group::reset::{self, OffsetChange, Plan, Request, Target};
use quire_command::group::{away, group_failure};
use quire_command::interface::{Interface, LIVE_LABEL};
use quire_command::output::{counted, thousands};
use quire_command::position::PositionError;
use quire_command::time;
use quire_protocol::CollectBTree;
use serde::{Deserialize, Serialize};

use super::pause::wait_for_members;
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::pages::ranges;
use crate::view;

/// The most partitions that the dry run lists. Its totals count all partitions.
const ROWS_MAX: usize = 1000;

/// The fields of the form. Of `time`, `age`, `offset` and `shift`, only the one that `to` selects is used.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ResetGroup {
    name: String,
    to: TargetKind,
    time: String,
    age: String,
    offset: String,
    shift: String,
    topic: Option<String>,
    partitions: String,
    live: bool,
    /// The dry run, as [`encode_change`] writes it.
    planned: String,
    /// Whether the dry run found an unfinished reset, which the undo cancels.
    cancels: bool,
    /// Whether the dry run found that the undo takes back only a part of the last reset.
    is_partial_undo: bool,
    /// The time of the group's last reset at the dry run (ms).
    last_reset_at: Option<i64>,
    /// Set by the button Undo: the time of the reset before the confirmed one, which the button must not take back (ms).
    earlier_reset_at: Option<i64>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum TargetKind {
    #[default]
    Beginning,
    End,
    Time,
    Age,
    Offset,
    Shift,
    Undo,
}

/// Renders the form in its panel. The stream fills the list of topics, because it must not replace an input.
pub fn render_panel(context: &Context, name: &str, topics: Html) -> Html {
    let kinds = [
        ("beginning", "the beginning"),
        ("end", "the end"),
        ("time", "a time"),
        ("age", "an age"),
        ("offset", "an offset"),
        ("shift", "a shift from the committed offset"),
        ("undo", "the offsets before the last reset"),
    ];
    let values = [
        ("time", "Time (UTC)", "2013-06-13T08:00"),
        ("age", "Age", "2h"),
        ("offset", "Offset", "18422"),
        ("shift", "Records back (-) or forward (+)", "-1000"),
    ];
    let fields = html! {
        input type="hidden" name="name" value=(name);
        .toolbar.group-reset {
            (view::field("Move to", html! { select name="to" { @for (value, label) in kinds { option value=(value) { (label) } } } }))
            @for (name, label, example) in values {
                div data-target=(name) { (view::field(label, html! { input name=(name) placeholder=(example) autocomplete="off"; })) }
            }
            (view::field("Topic", html! { input name="topic" list="group-topics" placeholder="all of the group" autocomplete="off"; }))
            (view::field("Partitions", html! { input name="partitions" placeholder="all, or 0, 2, 5-7" autocomplete="off"; }))
            label.check { input type="checkbox" name="live" value="true"; (LIVE_LABEL) }
            button { "Dry run" }
        }
        datalist #group-topics data-region="topics" { (topics) }
    };
    html! {
        @if context.allows_changes() {
            (view::panel("Reset offsets", html! { .padded { (change::form::<ResetGroup>(context, fields)) } }))
        }
    }
}

impl Change for ResetGroup {
    const PATH: &'static str = "/changes/reset-group";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let now = time::now();
        let (target, flag, value) = self.parse_target(now)?;
        let is_log_end = match target {
            Target::To(Position::Timestamp(at)) => at > now,
            _ => matches!(target, Target::To(Position::End)),
        };
        let topic = self.topic.as_deref().map(str::trim);
        let partitions: Vec<u32> = ranges::parse(&self.partitions)?.into_iter().collect();
        let listed = partitions.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
        // The members of a paused group process nothing, so the user need not confirm that they may stay.
        let report = context.client.admin().group_report(&self.name).await;
        self.live |= match report {
            Ok(report) => report.pause.is_some() && !report.description.members.is_empty(),
            Err(error) if error.code() == Some(ErrorCode::UnknownGroup) => false,
            Err(error) => return Err(group_failure(&self.name, error)),
        };

        let request = Request::new(&self.name, target)
            .only(topic.map(str::to_owned).into_iter().collect(), partitions)
            .live(self.live)
            .made_in(Interface::Console);
        let plan = reset::plan(&context.client, &request).await?;
        if plan.is_new_group {
            return Err(
                changed_failure("the group has been deleted").replace_hints("open the list of groups")
            );
        }
        let command = CommandLine::new(&context.options.choice, "group reset")
            .argument(&self.name)
            .optional("--topic", topic)
            .optional("--partition", Some(listed).filter(|listed| !listed.is_empty()));
        let command =
            if target == Target::Undo { command.flag(flag, true) } else { command.option(flag, value) };
        let command = command.flag("--live", self.live);

        self.cancels = plan.cancels_reset;
        self.is_partial_undo = plan.is_partial_undo;
        self.last_reset_at = plan.last_reset_at.map(|at| at.0);
        if self.cancels {
            return Ok(Preview {
                title: format!("Cancel the unfinished reset of group {}?", self.name),
                effect: html! { p { "The reset has not written its offsets yet. The group keeps those that it has." } },
                command: Some(command),
                confirmation: Confirmation::Normal("Undo reset"),
            });
        }
        if self.earlier_reset_at.is_some() && self.earlier_reset_at == self.last_reset_at {
            return Err(Failure::failed("there is nothing to undo: the reset has moved no offset"));
        }

        let forgotten = plan.forget.keys().map(|id| format!("{}.{}..", id.topic, id.partition.0));
        self.planned = Vec::from_iter(plan.changes.iter().map(encode_change).chain(forgotten)).join("*");
        // A reset also clears the acknowledgements and delivery counts of a share group.
        let confirmation = if !plan.forget.is_empty() {
            Confirmation::Destructive("Reset offsets")
        } else if !plan.is_share_group
            && !self.live
            && plan.changes.iter().all(|change| change.from == Some(change.to))
        {
            Confirmation::NothingToDo
        } else if plan.changes.iter().any(|change| change.skipped() > 0 || change.from.is_none()) {
            Confirmation::Destructive("Reset offsets")
        } else {
            Confirmation::Normal("Reset offsets")
        };
        let title = format!(
            "Reset {} of group {}?",
            counted((plan.changes.len() + plan.forget.len()) as u64, "partition"),
            self.name
        );
        let is_skip = target.is_skip(plan.changes.iter().map(|change| (change.from, change.to)));
        let effect = html! {
            (dry_run(&plan))
            @if is_log_end || plan.changes.iter().any(|change| change.asked > Some(change.to)) {
                p.muted { "The button commits these offsets. The command can also skip records that arrive before it runs." }
            }
            @if self.live && !plan.is_paused && plan.changes.iter().any(|change| change.from >= Some(change.to)) && !is_skip {
                p.muted { "A running group also reads again the records that it processes from now until the reset." }
            }
            @if self.live && !plan.is_share_group {
                p.muted { "A consumer that stores its offsets outside Quire does not move. Change them there too." }
            }
        };
        Ok(Preview { title, effect, command: Some(command), confirmation })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        if self.cancels {
            let cancelled = context.client.admin().cancel_group_reset(&self.name).await;
            let change = cancelled
                .map_err(|error| group_failure(&self.name, error))?
                .ok_or_else(|| changed_failure("the last reset has finished since the dry run"))?;
            return wait_for_members(
                context,
                &self.name,
                &change,
                &BTreeSet::new(),
                "Cancelled the unfinished reset.".to_owned(),
            )
            .await;
        }

        let report = context.client.admin().group_report(&self.name).await;
        let report = report.map_err(|error| group_failure(&self.name, error))?;
        let group = report.description;
        let (mut reset, further_repeats) =
            self.confirmed_offsets(&group, report.last_reset.map(|reset| reset.at))?;
        let mut message = format!(
            "Reset the offsets of {}.",
            counted((reset.offsets.len() + reset.forget.len()) as u64, "partition")
        );
        if further_repeats > 0 {
            message += &format!(
                " The group has advanced by {} since the dry run, and reads those again too.",
                counted(further_repeats, "offset")
            );
        }
        if self.live {
            reset.is_partial_undo = self.is_partial_undo;
            let change = context.client.admin().reset_running_group(&self.name, &reset).await;
            let change = change.map_err(|error| group_failure(&self.name, error))?;
            let moved = group
                .offsets
                .iter()
                .filter(|it| reset.offsets.contains_key(&it.id) || reset.forget.contains(&it.id));
            let moved = moved.map(|offset| offset.topic.as_str()).collect_set();
            return wait_for_members(context, &self.name, &change, &moved, message).await;
        }
        reset::commit(&context.client, &self.name, &reset.offsets, &reset.forget, self.is_partial_undo)
            .await?;
        Ok(Outcome::done(message))
    }

    fn undo(&self) -> Option<ResetGroup> {
        (!self.cancels && !self.is_partial_undo).then(|| ResetGroup {
            name: self.name.clone(),
            to: TargetKind::Undo,
            live: self.live,
            earlier_reset_at: self.last_reset_at,
            ..ResetGroup::default()
        })
    }
}

impl ResetGroup {
    /// Returns the reset of the dry run, unless the group has changed since. Also counts the repeats that the dry run has not shown.
    fn confirmed_offsets(
        &self,
        group: &GroupDescription,
        last_reset_at: Option<Timestamp>,
    ) -> Result<(LiveReset, u64), Failure> {
        if !group.members.is_empty() && !self.live {
            return Err(away::not_empty_failure(group, "reset it"));
        }
        let mut reset = LiveReset::default();
        let mut moves = Vec::new();
        for text in self.planned.split('*') {
            match decode_change(text)
                .ok_or_else(|| changed_failure("the confirmation has no valid dry run"))?
            {
                (id, _, None) => _ = reset.forget.insert(id),
                (id, from, Some(to)) => moves.push(ShownMove { id, from, to }),
            }
        }
        reset.offsets = moves.iter().map(|shown| (shown.id, shown.to)).collect_map();
        reset.is_skip =
            self.parse_target(time::now())?.0.is_skip(moves.iter().map(|shown| (shown.from, shown.to)));

        let shown = ShownReset {
            moves,
            last_reset_at: self.last_reset_at.map(Timestamp),
            is_live: self.live,
            is_skip: reset.is_skip,
        };
        match shown.find_change(group, last_reset_at) {
            Some(change) => Err(changed_failure(change)),
            None => Ok((reset, shown.count_further_repeats(group))),
        }
    }

    /// Returns the target with its flag and value on the command line. An age becomes a time, so the command stays the same reset.
    fn parse_target(&self, now: Timestamp) -> Result<(Target, &'static str, String), Failure> {
        let to = |position, value: String| Ok((Target::To(position), "--to", value));
        let at = |moment| to(Position::Timestamp(moment), time::show(moment));
        match self.to {
            TargetKind::Beginning => to(Position::Beginning, "beginning".to_owned()),
            TargetKind::End => to(Position::End, "end".to_owned()),
            TargetKind::Time => {
                at(time::parse(&self.time)
                    .ok_or_else(|| Failure::usage(PositionError::BadTime.to_string()))?)
            }
            TargetKind::Age => {
                let age = time::parse_duration(self.age.trim())
                    .map_err(|hint| Failure::usage("not an age").hint(hint))?;
                at(Timestamp(now.0.saturating_sub(i64::try_from(age.as_millis()).unwrap_or(i64::MAX)).max(0)))
            }
            TargetKind::Offset => match Position::parse(&self.offset, now) {
                Ok(Position::Offset(offset)) => to(Position::Offset(offset), offset.to_string()),
                _ => Err(Failure::usage("not an offset").hint("write a whole number from 0, such as 18422")),
            },
            TargetKind::Shift => {
                let shift = reset::parse_shift(self.shift.trim())
                    .map_err(|hint| Failure::usage("not a shift").hint(hint))?;
                Ok((Target::Shift(shift), "--shift", shift.to_string()))
            }
            TargetKind::Undo => Ok((Target::Undo, "--undo", String::new())),
        }
    }
}

fn dry_run(plan: &Plan) -> Html {
    let columns = [
        ("Topic", ""),
        ("Partition", "number"),
        (if plan.is_share_group { "Start offset" } else { "Committed" }, "number"),
        ("New offset", "number"),
        ("Effect", ""),
    ];
    let uncommitted = plan.changes.iter().filter(|change| change.from.is_none()).count() as u64;
    let rows = html! {
        @for change in plan.changes.iter().take(ROWS_MAX) {
            tr {
                td.clip { (view::text(&change.topic)) }
                td.number { (change.id.partition.0) }
                td.number { (change.from.map_or_else(|| view::absent("no commit"), |from| html! { (thousands(from.0)) })) }
                td.number { (thousands(change.to.0)) }
                td {
                    @match (change.from, change.read_again(), change.skipped()) {
                        (None, ..) => "first commit",
                        (_, 0, 0) => span.muted { "unchanged" },
                        (_, again, 0) => { "reads " (thousands(again)) " again" }
                        (_, _, skipped) => span.warning { "skips " (thousands(skipped)) },
                    }
                    @if let Some(remark) = change.remark() { .muted { (remark) } }
                }
            }
        }
    };
    html! {
        p {
            @match plan.costs() {
                Some(costs) => { "The group " strong { (costs) } "." }
                None => "No committed offset moves.",
            }
            @if uncommitted > 0 { " It gets its first committed offset in " (counted(uncommitted, "partition")) "." }
        }
        @for note in &plan.notes { p.notice.warning { (view::text(note)) } }
        (view::table("Dry run", &columns, rows))
        @if plan.changes.len() > ROWS_MAX {
            p.muted {
                "The table has the first " (thousands(ROWS_MAX as u64)) " partitions. The command lists all with "
                code { "--dry-run" } "."
            }
        }
        @if plan.costs().is_some() { p.muted { "These figures count offsets. With transactions or compaction, fewer records exist." } }
    }
}

/// Writes `TOPIC_ID.PARTITION.FROM.TO`, in characters that a form does not escape. A partition that loses its offset has neither number.
fn encode_change(change: &OffsetChange) -> String {
    let from = change.from.map(|from| from.0.to_string()).unwrap_or_default();
    format!("{}.{}.{from}.{}", change.id.topic, change.id.partition.0, change.to.0)
}

fn decode_change(text: &str) -> Option<(TopicPartition, Option<Offset>, Option<Offset>)> {
    let [topic, partition, from, to] = text.split('.').collect::<Vec<_>>()[..] else { return None };
    let id =
        TopicPartition { topic: topic.parse().ok()?, partition: PartitionIndex(partition.parse().ok()?) };
    let parse = |text: &str| (!text.is_empty()).then(|| text.parse().map(Offset)).transpose().ok();
    Some((id, parse(from)?, parse(to)?))
}

fn changed_failure(cause: &str) -> Failure {
    Failure::failed(format!("nothing was reset: {cause}")).hint("close this dialog and repeat the dry run")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quire_client::GroupOffset;
    use quire_command::group::sample;

    use super::*;
    use crate::params;

    fn flags(form: &str) -> Result<String, Failure> {
        let (_, flag, value) =
            params::parse::<ResetGroup>(form)?.parse_target(Timestamp(1_371_088_800_000))?;
        Ok(format!("{flag} {value}"))
    }

    #[test]
    fn only_the_selected_field_sets_the_target() {
        let all = "time=2013-06-01&age=2h&offset=1,500&shift=%2B7";
        for (to, expected) in [
            ("end", "--to end"),
            ("time", "--to 2013-06-01T00:00:00Z"),
            ("age", "--to 2013-06-13T00:00:00Z"),
            ("offset", "--to 1500"),
            ("shift", "--shift 7"),
        ] {
            assert_eq!(flags(&format!("to={to}&{all}")).as_deref(), Ok(expected));
        }
        for form in [
            "to=time&time=20130601",
            "to=age&age=5",
            "to=offset&offset=-5",
            "to=offset&offset=2h",
            "to=shift",
        ] {
            assert!(flags(form).is_err(), "{form}");
        }
    }

    #[test]
    fn a_confirmation_needs_the_committed_offsets_of_its_dry_run() {
        let planned = format!("{0}.0.10.3*{0}.1..8", sample::id(0).topic);
        let confirm = |planned: &str, committed: &[(u32, u64)]| {
            let mut group = sample::snapshot(Vec::new(), Vec::new()).group;
            group.offsets.extend(committed.iter().map(|&(partition, offset)| GroupOffset {
                topic: "flights".into(),
                id: sample::id(partition),
                offset: Offset(offset),
                committed_at: Timestamp(0),
            }));
            let form = ResetGroup { planned: planned.to_owned(), ..ResetGroup::default() };
            form.confirmed_offsets(&group, None).ok().map(|(reset, _)| reset.offsets)
        };
        let shown = BTreeMap::from([(sample::id(0), Offset(3)), (sample::id(1), Offset(8))]);
        assert_eq!(confirm(&planned, &[(0, 10), (2, 99)]), Some(shown));
        for changed in [&[(0, 11)][..], &[(0, 10), (1, 0)], &[]] {
            assert_eq!(confirm(&planned, changed), None, "{changed:?}");
        }
        assert_eq!(confirm("", &[]), None);
    }
}
