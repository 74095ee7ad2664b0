//! Reports the losses that a group's coordinator has stored while this command was a member.

use std::time::Duration;

use quire_client::{Client, GroupLoss};
use quire_command::advice;
use quire_command::failure::Failure;
use quire_command::group::explain::describe_loss;
use quire_command::output;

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
