//! Translates the request for a restore.

use quire_handlers::caller::Caller;
use quire_handlers::restore;
use quire_protocol::advice::{Advice, Sentence};
use quire_protocol::rpc::control::{RestoreArchiveRequest, RestoreArchiveResponse};
use quire_protocol::{Timestamp, sentence};
use quire_services::archive::restore::{RestoreOptions, RestoreProgress};
use quire_shard::error::Result;

/// The most warnings, and the most errors, in a response.
const LINES_MAX: usize = 1000;

pub(super) async fn restore(
    caller: &Caller,
    request: RestoreArchiveRequest,
) -> Result<RestoreArchiveResponse> {
    let options = RestoreOptions {
        cluster: request.cluster_id,
        replicas: request.replicas,
        at: request.at.map(Timestamp),
        topic: request.topic,
        new_name: request.new_name,
        skips_damage: request.skips_damage,
    };
    let mut advice = Advice::default();
    Ok(match restore::restore(caller, &request.url, options).await? {
        RestoreProgress::WaitingFor(step) => {
            RestoreArchiveResponse { waiting_for: Some(step), ..Default::default() }
        }
        RestoreProgress::Done(report) => RestoreArchiveResponse {
            waiting_for: None,
            cluster_id: report.cluster_id,
            moment: report.moment.map(|time| time.0),
            topics: report.topics,
            partitions: report.partitions,
            bytes: report.bytes,
            groups: report.groups,
            aborted_transactions: report.aborted_transactions,
            warnings: advice.add_all(shortened(report.warnings)),
            has_losses: report.has_losses,
            errors: advice.add_all(shortened(report.errors)),
            advice: Some(advice),
        },
    })
}

fn shortened(mut lines: Vec<Sentence>) -> Vec<Sentence> {
    let more = lines.len().saturating_sub(LINES_MAX);
    lines.truncate(LINES_MAX);
    lines.extend((more > 0).then(|| sentence!("and {more} more; see --dry-run")));
    lines
}
