//! The settings of groups. As in Kafka, changing them needs AlterConfigs on the group, and reading them DescribeConfigs.

use quire_engine::controller::image::acls::Authorization;
use quire_engine::controller::{ChangeGroupConfig, Request};
use quire_engine::group_config::{self, DescribedSetting, keys};
use quire_protocol::group_name::{self, GroupNameError};
use quire_shard::error::{RequestError, Result};

use super::access::{self, Operation, Resource};
use super::caller::Caller;
use super::topics;

/// Returns every setting of a group, which need not exist.
pub fn describe(caller: &Caller, group: &str) -> Result<Vec<DescribedSetting>> {
    authorize(caller, Operation::DescribeConfigs, group)?;
    Ok(group_config::describe(caller.image().group_overrides(group)))
}

/// Returns the groups that have overrides, and whose settings the caller may read. As in Kafka, a grant on the cluster lists all.
pub fn list(caller: &Caller) -> Vec<String> {
    let image = caller.image();
    let check =
        |resource: Resource| image.acls().authorize(caller.requester(), Operation::DescribeConfigs, resource);
    let lists_all = matches!(check(Resource::Cluster), Authorization::Allowed(_));
    let may_read = |group: &&str| match check(Resource::Group(group)) {
        Authorization::Denied(_) => false,
        found => lists_all || found.is_allowed(),
    };
    image.configured_groups().map(|(group, _)| group).filter(may_read).map(str::to_owned).collect()
}

/// Makes all changes, or none.
pub async fn change(caller: &Caller, mut change: ChangeGroupConfig) -> Result<()> {
    // A request with too many or too long settings fails here, because it may not fit a message to the controller.
    let is_invalid = change
        .set
        .iter()
        .any(|(name, value)| !keys::find(name).is_ok_and(|key| key.normalize(value).is_ok()));
    if is_invalid {
        return validate(caller, change);
    }
    authorize_change(caller, &change)?;
    change.unset.retain(|name| keys::KEYS.iter().any(|key| key.name == name));
    topics::propose(caller, request_of(caller, change.clone())).await?;
    let ChangeGroupConfig { group, set, unset, .. } = change;
    tracing::info!(?group, ?set, ?unset, by = caller.principal, "group settings changed");
    Ok(())
}

/// Returns the error that [`change`] would return, and changes nothing.
pub fn validate(caller: &Caller, change: ChangeGroupConfig) -> Result<()> {
    authorize_change(caller, &change)?;
    topics::decide_on_copy(&caller.context, request_of(caller, change)).map(drop)
}

fn request_of(caller: &Caller, change: ChangeGroupConfig) -> Request {
    let principal = caller.principal.clone();
    Request::ChangeGroupConfig(ChangeGroupConfig { principal, host: Some(caller.host), ..change })
}

/// Brokers write dead letters with their own authority, so the user who names their topic must be allowed to write to it.
fn authorize_change(caller: &Caller, change: &ChangeGroupConfig) -> Result<()> {
    authorize(caller, Operation::AlterConfigs, &change.group)?;
    let named = change.set.get(keys::DEAD_LETTER_TOPIC);
    match named.and_then(|name| keys::find(keys::DEAD_LETTER_TOPIC).ok()?.normalize(name).ok()) {
        Some(topic) if !topic.is_empty() => {
            access::authorize(caller, Operation::Write, Resource::Topic(&topic))
        }
        _ => Ok(()),
    }
}

fn authorize(caller: &Caller, operation: Operation, group: &str) -> Result<()> {
    access::authorize(caller, operation, Resource::Group(group))?;
    let checked = if group.is_empty() { Err(GroupNameError::Empty) } else { group_name::check_len(group) };
    checked.map_err(|why| RequestError::invalid(why.to_string()))
}
