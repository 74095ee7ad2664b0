//! Plans, describes and runs unclean leader elections.

use std::ops::Range;

use quire_client::{BrokerId, Client, ElectionCandidate, ElectionPlan, Error, Offset, PartitionIndex};
use quire_command::advice;
use quire_command::output::{self, Align, Palette, Table, counted};
use quire_command::topic::settings::CLEANUP_POLICY_KEY;
use quire_protocol::topic_config::archive;
use serde::Serialize;

/// More ranges than this are counted and not listed.
const RANGES_SHOWN: usize = 4;
/// A replica that was copying a compacted log lacks the values that its leader had removed in favour of later ones.
const COMPACTION_WARNING: &str = "the topic is compacted: \
    a key whose last record is lost gets an earlier value, or none if compaction has removed those\n";
const TRANSACTION_WARNING: &str = "if lost records belong to a transaction, its other records stay committed, \
    also on a standby and in later restore points\n";
const ARCHIVE_WARNING: &str = "the topic is archived: the leader continues at the archive's end, \
    and stores a producer's retry of an archived record twice\n";

/// A planned unclean election of one partition.
pub struct Election {
    pub topic: String,
    pub partition: PartitionIndex,
    /// `None` if the brokers cannot determine the outcome from the logs.
    plan: Option<ElectionPlan>,
    /// The leader before the election.
    leader: Option<BrokerId>,
    is_compacted: bool,
    is_archived: bool,
}

/// An election in `--json` output. All fields except the warnings are null if there is no plan.
#[derive(Serialize)]
pub struct ElectionJson<'a> {
    leader: Option<u32>,
    lost: Option<Vec<RangeJson>>,
    /// An unknown number of records from this offset on may be lost too. Null if the partition's end is known.
    unknown_from: Option<u64>,
    replicas: Option<Vec<CandidateJson<'a>>>,
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct CandidateJson<'a> {
    broker: u32,
    intact: Vec<RangeJson>,
    damaged: bool,
    error: Option<&'a str>,
}

#[derive(Serialize)]
struct RangeJson {
    from: u64,
    to: u64,
}

impl Election {
    /// Asks the brokers to read the partition's logs and plan the election.
    pub async fn plan(client: &Client, topic: &str, partition: PartitionIndex) -> Result<Election, Error> {
        let plan = client.admin().plan_unclean_election(topic, partition).await?;
        let described = client.admin().describe_topic_metadata(topic).await?;
        let is_compacted =
            described.config.get(CLEANUP_POLICY_KEY).is_some_and(|policy| policy.contains("compact"));
        let is_archived = described.config.get(archive::ENABLE).is_some_and(|value| value == "true");
        let leader =
            described.partitions.iter().find(|it| it.partition == partition).and_then(|it| it.leader);
        Ok(Election { topic: topic.to_owned(), partition, plan, leader, is_compacted, is_archived })
    }

    pub async fn execute(&self, client: &Client) -> Result<(), Error> {
        match &self.plan {
            Some(plan) => client.admin().elect_as_planned(plan).await,
            None => client.admin().elect_unclean_leader(&self.topic, self.partition).await,
        }
    }

    pub fn describe(&self, palette: Palette) -> String {
        let name = format!("{} partition {}", self.topic, self.partition);
        let effects = self.side_effects().concat();
        let Some(plan) = &self.plan else {
            return format!(
                "{name}: the loss is unknown, because its leader waits for a replica that is down\n{effects}"
            );
        };
        let mut table = Table::new(&[
            ("broker", Align::Right),
            ("intact", Align::Right),
            ("offsets", Align::Left),
            ("log", Align::Left),
        ]);
        plan.replicas.iter().for_each(|replica| table.row(candidate_row(replica)));
        let outcome = describe_loss(plan, self.is_archived);
        let warnings =
            String::from_iter(plan.replicas.iter().filter_map(|replica| truncation_warning(plan, replica)));
        let table = table.render(palette);
        format!("{name}: broker {} would lead{outcome}\n{table}{warnings}{effects}", plan.leader)
    }

    /// Whether the election only removes damaged records, so that the leader stays.
    pub fn is_repair(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| {
            let is_all_damaged = plan.replicas.iter().all(|replica| replica.is_damaged);
            plan.replicas.len() == 1 || (is_all_damaged && self.leader == Some(plan.leader))
        })
    }

    pub fn json(&self) -> ElectionJson<'_> {
        let ranges = |ranges: &[Range<Offset>]| {
            Vec::from_iter(ranges.iter().map(|it| RangeJson { from: it.start.0, to: it.end.0 }))
        };
        let plan = self.plan.as_ref();
        let replicas = plan.map(|plan| {
            let replicas = plan.replicas.iter().map(|replica| CandidateJson {
                broker: replica.broker.0,
                intact: ranges(&replica.intact),
                damaged: replica.is_damaged,
                error: replica.error.as_deref(),
            });
            replicas.collect()
        });
        let lost = plan.map(|plan| ranges(&plan.lost));
        let warnings = self.side_effects().iter().map(|effect| effect.trim_end().to_owned()).collect();
        let unknown_from = plan.and_then(unknown_loss_start).map(|offset| offset.0);
        ElectionJson { leader: plan.map(|plan| plan.leader.0), lost, unknown_from, replicas, warnings }
    }

    /// Lists the consequences besides the lost offsets. They apply without a known loss too, because no replica may know of it.
    fn side_effects(&self) -> Vec<String> {
        let gap_warning = format!(
            "lost records before the end of a compacted log are not read from the archive: '{}' copies them from an earlier restore \
             point\n",
            advice!("archive restore --topic")
        );
        let mut effects = vec![TRANSACTION_WARNING];
        effects.extend(self.is_compacted.then_some(COMPACTION_WARNING));
        effects.extend(self.is_archived.then_some(ARCHIVE_WARNING));
        effects.extend((self.is_compacted && self.is_archived).then_some(gap_warning.as_str()));
        effects.into_iter().map(str::to_owned).collect()
    }
}

/// Continues the sentence that names the new leader.
fn describe_loss(plan: &ElectionPlan, is_archived: bool) -> String {
    let known = format!(
        "{} would be lost (offsets {})",
        counted(count_offsets(&plan.lost), "record"),
        format_ranges(&plan.lost)
    );
    let Some(from) = unknown_loss_start(plan) else { return format!(", and {known}") };
    if !plan.lost.is_empty() {
        return format!(", and {known}, and an unknown number from offset {from}");
    }

    let is_empty = plan.replicas.iter().all(|replica| replica.intact.is_empty());
    match (is_empty, is_archived) {
        (true, false) => " with an empty log, so all records of the partition would be lost".to_owned(),
        (true, true) => ", and records would be lost: an unknown number from the archive's end".to_owned(),
        (false, _) => format!(", and records may be lost: an unknown number from offset {from}"),
    }
}

/// Returns the offset from which an unknown number of records may be lost, if the logs do not show where the partition ended.
///
/// The end counts as known only if every replica was read, and one has intact records up to the end of the known loss.
/// If the logs show no loss at all, the acknowledged records that every replica may lack are at the end.
fn unknown_loss_start(plan: &ElectionPlan) -> Option<Offset> {
    let is_unknown = |replica: &ElectionCandidate| {
        replica.error.is_some() || replica.is_damaged && replica.intact.is_empty()
    };
    let end_of = |ranges: &[Range<Offset>]| ranges.last().map_or(Offset::ZERO, |last| last.end);
    let lost_end = end_of(&plan.lost);
    let has_intact_end = plan.replicas.iter().any(|replica| end_of(&replica.intact) >= lost_end);
    if !plan.lost.is_empty() && has_intact_end && !plan.replicas.iter().any(is_unknown) {
        return None;
    }

    let leader = plan.replicas.iter().find(|replica| replica.broker == plan.leader)?;
    Some(end_of(&leader.intact).max(lost_end))
}

/// Explains how to save the records that this replica would truncate when it follows the new leader.
fn truncation_warning(plan: &ElectionPlan, replica: &ElectionCandidate) -> Option<String> {
    let broker = replica.broker;
    if replica.error.is_some() {
        return Some(format!(
            "broker {broker} will delete the records that the new leader lacks: start it before the election, if you can\n"
        ));
    }
    // The new leader keeps its records. Lost ones at the same offsets are another replica's.
    if broker == plan.leader {
        return None;
    }

    let is_lost =
        |held: &Range<Offset>| plan.lost.iter().any(|lost| lost.start < held.end && held.start < lost.end);
    replica.intact.iter().any(is_lost).then(|| {
        format!(
            "broker {broker} holds some of the lost records: to save them, stop it and run '{}' first\n",
            advice!("log export")
        )
    })
}

fn candidate_row(replica: &ElectionCandidate) -> Vec<String> {
    let (intact, state) = match &replica.error {
        Some(error) => ("-".to_owned(), format!("not read: {}", output::one_line(error))),
        None => {
            let state = match (replica.is_damaged || replica.intact.len() > 1, replica.intact.is_empty()) {
                (true, true) => "lost",
                (true, false) => "damaged",
                (false, true) => "empty",
                (false, false) => "intact",
            };
            (output::thousands(count_offsets(&replica.intact)), state.to_owned())
        }
    };
    vec![replica.broker.to_string(), intact, format_ranges(&replica.intact), state]
}

fn count_offsets(ranges: &[Range<Offset>]) -> u64 {
    ranges.iter().map(|range| range.end.since(range.start)).sum()
}

/// `0 to 9, 12`, with the last offset of each range included.
fn format_ranges(ranges: &[Range<Offset>]) -> String {
    let one = |range: &Range<Offset>| match range.end.since(range.start) {
        1 => range.start.to_string(),
        _ => format!("{} to {}", range.start, range.end.0 - 1),
    };
    let mut parts = Vec::from_iter(ranges.iter().take(RANGES_SHOWN).map(one));
    if ranges.len() > RANGES_SHOWN {
        parts.push(format!("and {} more", counted((ranges.len() - RANGES_SHOWN) as u64, "range")));
    }
    if parts.is_empty() { "-".to_owned() } else { parts.join(", ") }
}
