//! Decides whether a group's topics keep a caller from an action on the whole group.
//!
//! A permission on a prefix of groups can cover another team's groups. So a caller also needs a permission on each topic that the group
//! reads for another principal. A topic that none of the group's users may read any more does not lock out those users.

use std::collections::BTreeSet;

use quire_engine::controller::Image;
use quire_engine::group::description::GroupDescription;
use quire_protocol::{CollectBTree, command, sentence};
use quire_shard::error::Result;

use super::{
    Operation, Requester, Resource, authorize_in, is_allowed, may_describe, record_refusal, refusal, verb_of,
};
use crate::caller::Caller;

/// Fails unless the caller has this permission on each topic that the group reads for another principal.
pub(crate) fn check_all(
    caller: &Caller,
    image: &Image,
    operation: Operation,
    group: &GroupDescription,
) -> Result<()> {
    check(caller, image, operation, group, &topics_of(image, group))
}

/// Like [`check_all`] for a description, which omits hidden topics. Their offsets alone do not hide a group that has a visible topic.
pub(crate) fn check_visible(caller: &Caller, image: &Image, group: &GroupDescription) -> Result<()> {
    let mut topics = topics_of(image, group);
    if topics.iter().any(|name| may_describe(image, caller.requester(), name)) {
        topics.retain(|name| group.members.iter().any(|member| member.record.topics.contains(*name)));
    }
    check(caller, image, Operation::Describe, group, &topics)
}

fn topics_of<'a>(image: &'a Image, group: &'a GroupDescription) -> BTreeSet<&'a str> {
    let committed = group.offsets.iter().filter_map(|(id, _)| image.topic(id.topic)).map(|topic| &topic.name);
    group.summary.topics.iter().chain(committed).map(|name| &**name).collect_set()
}

fn check(
    caller: &Caller,
    image: &Image,
    operation: Operation,
    group: &GroupDescription,
    topics: &BTreeSet<&str>,
) -> Result<()> {
    let requester = caller.requester();
    let members = group.members.iter().map(|member| member.record.principal.as_deref());
    let mut users = members.chain([group.owner.as_deref()]).collect_set();
    let is_own_group = users.remove(&Some(requester.principal));
    let is_subscribed_by_other = |name: &str| {
        let mut members = group.members.iter().map(|member| &member.record);
        members.any(|member| {
            member.principal.as_deref() != Some(requester.principal) && member.topics.contains(name)
        })
    };
    // An unknown user, or one whose permissions depend on its address, may still read the topic.
    let may_read = |user: Option<&str>, name: &str| {
        user.is_none_or(|user| {
            image.acls().depends_on_host(user)
                || is_allowed(image, Requester::without_host(user), Operation::Read, Resource::Topic(name))
        })
    };
    let is_protected = |name: &&str| {
        !is_allowed(image, requester, operation, Resource::Topic(name))
            && (!is_own_group
                || is_subscribed_by_other(name)
                || users.iter().any(|user| may_read(*user, name)))
    };
    let Some(name) = topics.iter().copied().find(is_protected) else { return Ok(()) };

    if may_describe(image, requester, name) {
        return authorize_in(caller, image, operation, Resource::Topic(name));
    }
    record_refusal(caller, operation, Resource::Topic(name));
    let group = &group.summary.group;
    let what = format!(
        "{} a topic that group {group:?} reads for another user",
        verb_of(operation, Resource::Topic(name))
    );
    Err(refusal(
        requester,
        &what,
        &sentence!("an administrator sees the group's topics with: {}", command!("group describe {}", group)),
    ))
}
