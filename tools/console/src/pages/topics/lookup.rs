//! Looks up a topic, and keeps a change from reaching a later topic of the same name.

use quire_client::TopicDescription;
use quire_command::connect;
use quire_command::failure::Failure;
use quire_command::topic::settings;
use quire_protocol::topic_config::DELETION_PROTECTION;

use crate::context::Context;

/// Returns a topic's settings and partitions, without the state of their logs.
pub async fn describe(context: &Context, name: &str) -> Result<TopicDescription, Failure> {
    let described = context.client.admin().describe_topic_metadata(name).await;
    described.map_err(|error| connect::existing_topic_failure(name, error))
}

/// Like [`describe`], but fails unless the topic still has the id that the preview saw.
pub async fn describe_same(context: &Context, name: &str, id: &str) -> Result<TopicDescription, Failure> {
    let topic = describe(context, name).await?;
    if topic.id.to_string() != id {
        let what =
            format!("nothing changed: topic \"{name}\" was deleted and created again after the preview");
        return Err(Failure::failed(what).hint("load the page again to see the new topic"));
    }
    Ok(topic)
}

/// Fails if the brokers would refuse to delete the topic's records, so that no preview promises it.
pub fn check_unprotected(topic: &TopicDescription) -> Result<(), Failure> {
    if !settings::is_protected(topic) {
        return Ok(());
    }
    Err(Failure::failed(format!("topic \"{}\" is protected against deletion", topic.name))
        .hint(format!("first turn off {DELETION_PROTECTION} in its settings")))
}
