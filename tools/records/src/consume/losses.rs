//! Reports the records that a group misses: the losses that its coordinator has stored while this command was a member, and the
//! deleted records since a start time.

use std::collections::HashSet;
use std::time::Duration;

use quire_client::{Client, GroupLoss, TopicDescription};
use quire_command::advice;
use quire_command::failure::Failure;
use quire_command::group::deleted_start;
use quire_command::group::explain::describe_loss;
use quire_command::output;
use quire_protocol::Timestamp;

/// A coordinator that is down must not delay the command for long.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(3);

/// The losses of one group in one topic before the member joined.
pub(super) struct EarlierLosses<'a> {
    client: &'a Client,
    group: &'a str,
    topic: &'a str,
    known: Vec<GroupLoss>,
}

impl<'a> EarlierLosses<'a> {
    pub(super) async fn fetch(client: &'a Client, group: &'a str, topic: &'a str) -> EarlierLosses<'a> {
        let mut losses = EarlierLosses { client, group, topic, known: Vec::new() };
        losses.known = losses.fetch_current().await;
        losses
    }

    /// Warns of each new loss. Returns the command's failure if there is one, or if the member `has_met_gaps` itself.
    pub(super) async fn check(&self, has_met_gaps: bool) -> Option<Failure> {
        let mut new = self.fetch_current().await;
        new.retain(|loss| !self.known.contains(loss));
        for loss in &new {
            output::note(&format!("warning: {}", describe_loss(loss)));
        }

        let failure = Failure::failed("records were lost, as the warnings above say");
        match new.is_empty() {
            true => has_met_gaps.then_some(failure),
            false => {
                Some(failure.hint(format!("see what to do: {}", advice!("group explain {}", self.group))))
            }
        }
    }

    /// A group that does not exist has no losses. Other failures concern the member too, which reports them.
    async fn fetch_current(&self) -> Vec<GroupLoss> {
        let admin = self.client.admin();
        let report = tokio::time::timeout(LOOKUP_TIME_MAX, admin.group_report(self.group)).await;
        let losses = report.ok().and_then(Result::ok).map(|report| report.losses).unwrap_or_default();
        losses.into_iter().filter(|loss| loss.topic == self.topic).collect()
    }
}

/// Warns of the partitions where the group starts at the time `from`, although records since then were deleted.
/// The member reports failures itself, so they end this check silently.
pub(super) async fn warn_of_deleted_start(
    client: &Client,
    group: &str,
    topic: &TopicDescription,
    from: Timestamp,
) {
    let admin = client.admin();
    let lookup = async {
        let committed = admin.describe_group(group).await.map(|group| group.offsets).unwrap_or_default();
        let committed: HashSet<_> = committed
            .iter()
            .filter(|offset| offset.topic == topic.name)
            .map(|offset| offset.id.partition)
            .collect();
        let new = topic.partitions.iter().map(|it| it.partition).filter(|index| !committed.contains(index));
        deleted_start::find_warning(client, &topic.name, new.collect(), from).await
    };
    if let Ok(Some(warning)) = tokio::time::timeout(LOOKUP_TIME_MAX, lookup).await {
        output::note(&warning);
    }
}
