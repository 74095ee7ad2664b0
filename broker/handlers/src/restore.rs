//! Restores a lost cluster or one topic from the archive, for administrators.

use quire_engine::controller::Request;
use quire_node::config::BucketUrl;
use quire_protocol::ErrorCode;
use quire_services::archive::restore::{RestoreOptions, RestoreProgress};
use quire_services::audit::Event;
use quire_shard::error::{RequestError, Result};

use super::access::{self, Operation, Resource};
use super::audit::PendingChange;
use super::caller::Caller;
use super::topics;

/// Starts the restore, or returns its progress. `url` is only compared, so no request points the broker at a new address.
pub async fn restore(caller: &Caller, url: &str, options: RestoreOptions) -> Result<RestoreProgress> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    if let (Some(topic), Some(_)) = (&options.topic, &options.new_name) {
        // The permissions on the new name give access to the records.
        access::authorize(caller, Operation::Read, Resource::Topic(topic))?;
    }
    let archive = &caller.context.features.archive;
    let own = caller.context.settings.archive.url.as_ref();
    if let Some(own) = own.filter(|own| url.parse::<BucketUrl>().as_ref() != Ok(*own)) {
        let message = format!("brokers restore only from their archive.url, which is {own}");
        return Err(RequestError::new(ErrorCode::NotPossible, message));
    }
    loop {
        if let Some(progress) = archive.poll_restore(&options).await? {
            return Ok(progress);
        }
        let change = PendingChange::begin(caller, || {
            Event::change("archive.restore")
                .with_detail("cluster", options.cluster.as_deref())
                .with_detail("replicas", options.replicas)
                .with_detail("at", options.at.map(|time| time.0))
                .with_detail("topic", options.topic.as_deref())
                .with_detail("as", options.new_name.as_deref())
        });
        let started = async {
            topics::decide_on_copy(&caller.context, Request::EnableArchive)?;
            archive.start_restore(options.clone()).await
        };
        change.finish(started.await)?;
    }
}
