//! Translates control messages: a protobuf request becomes a handler's call, and its result a response.

mod acl;
mod cluster;
mod elections;
mod groups;
mod offsets;
mod topics;
mod users;
mod values;

use quire_protocol::rpc::control::InitProducerResponse;
use quire_protocol::rpc::control::request::Body as Asked;
use quire_protocol::rpc::control::response::Body as Answered;

use crate::error::RequestError;
use crate::handlers::caller::Caller;
use crate::handlers::producer_ids;

/// Handles every request after the hello.
pub(super) async fn answer(caller: &Caller, asked: Asked) -> Result<Answered, RequestError> {
    let context = &caller.context;
    Ok(match asked {
        Asked::Hello(_) => return Err(RequestError::invalid("hello was already sent")),
        Asked::DescribeCluster(_) => Answered::DescribeCluster(cluster::describe(context)),
        Asked::ListTopics(_) => Answered::ListTopics(topics::list(caller)),
        Asked::DescribeTopics(asked) => Answered::DescribeTopics(topics::describe(caller, asked)?),
        Asked::CreateTopic(asked) => Answered::CreateTopic(topics::create(caller, asked).await?),
        Asked::AlterTopic(asked) => Answered::AlterTopic(topics::alter(caller, asked).await?),
        Asked::TopicDefaults(asked) => Answered::TopicDefaults(topics::defaults(caller, asked).await?),
        Asked::DeleteTopic(asked) => Answered::DeleteTopic(topics::delete(caller, asked).await?),
        Asked::TrimTopic(asked) => Answered::TrimTopic(offsets::trim(caller, asked).await?),
        Asked::CreateJoinToken(asked) => {
            Answered::CreateJoinToken(cluster::create_token(caller, asked).await?)
        }
        Asked::ListOffsets(asked) => Answered::ListOffsets(offsets::list(caller, asked).await?),
        Asked::ClusterStatus(_) => Answered::ClusterStatus(cluster::status(caller).await?),
        Asked::CheckInSync(_) => Answered::CheckInSync(cluster::check_in_sync(caller).await?),
        Asked::DrainBroker(asked) => Answered::DrainBroker(cluster::drain(caller, asked).await?),
        Asked::RemoveBroker(asked) => Answered::RemoveBroker(cluster::remove(caller, asked).await?),
        Asked::PlanRebalance(asked) => Answered::PlanRebalance(cluster::plan(caller, &asked).await?),
        Asked::Reassign(asked) => Answered::Reassign(cluster::reassign(caller, asked).await?),
        Asked::ElectLeaders(asked) => Answered::ElectLeaders(elections::elect(caller, asked).await?),
        Asked::PlanElection(asked) => Answered::PlanElection(elections::plan(caller, asked).await?),
        Asked::ChangeAcl(asked) => Answered::ChangeAcl(acl::change(caller, asked).await?),
        Asked::CertifyUser(asked) => Answered::CertifyUser(users::certify(caller, asked).await?),
        Asked::ChangeUser(asked) => Answered::ChangeUser(users::change(caller, asked).await?),
        Asked::ListUsers(_) => Answered::ListUsers(users::list(caller)?),
        Asked::Authority(asked) => Answered::Authority(users::authority(caller, asked).await?),
        Asked::ListAcls(_) => Answered::ListAcls(acl::list(caller)?),
        Asked::FindCoordinator(asked) => {
            Answered::FindCoordinator(groups::find_coordinator(caller, asked).await?)
        }
        Asked::GroupHeartbeat(asked) => Answered::GroupHeartbeat(groups::heartbeat(caller, asked).await?),
        Asked::CommitOffsets(asked) => Answered::CommitOffsets(groups::commit(caller, asked).await?),
        Asked::FetchOffsets(asked) => Answered::FetchOffsets(groups::fetch(caller, asked).await?),
        Asked::ListGroups(_) => Answered::ListGroups(groups::list(caller).await),
        Asked::DescribeGroup(asked) => Answered::DescribeGroup(groups::describe(caller, asked).await?),
        Asked::ResetOffsets(asked) => Answered::ResetOffsets(groups::reset(caller, asked).await?),
        Asked::DeleteGroup(asked) => Answered::DeleteGroup(groups::delete(caller, asked).await?),
        Asked::InitProducer(_) => Answered::InitProducer(InitProducerResponse {
            producer_id: producer_ids::next_id(caller).await?.0,
            producer_epoch: 0,
        }),
    })
}

/// Returns a request's name in metrics.
pub(super) fn kind(asked: Option<&Asked>) -> &'static str {
    let Some(asked) = asked else { return "unknown" };
    match asked {
        Asked::Hello(_) => "hello",
        Asked::DescribeCluster(_) => "describe_cluster",
        Asked::ListTopics(_) => "list_topics",
        Asked::DescribeTopics(_) => "describe_topics",
        Asked::CreateTopic(_) => "create_topic",
        Asked::AlterTopic(_) => "alter_topic",
        Asked::TopicDefaults(_) => "topic_defaults",
        Asked::DeleteTopic(_) => "delete_topic",
        Asked::TrimTopic(_) => "trim_topic",
        Asked::CreateJoinToken(_) => "create_join_token",
        Asked::ListOffsets(_) => "list_offsets",
        Asked::ClusterStatus(_) => "cluster_status",
        Asked::CheckInSync(_) => "check_in_sync",
        Asked::DrainBroker(_) => "drain_broker",
        Asked::RemoveBroker(_) => "remove_broker",
        Asked::PlanRebalance(_) => "plan_rebalance",
        Asked::Reassign(_) => "reassign",
        Asked::ElectLeaders(_) => "elect_leaders",
        Asked::PlanElection(_) => "plan_election",
        Asked::ChangeAcl(_) => "change_acl",
        Asked::CertifyUser(_) => "certify_user",
        Asked::ChangeUser(_) => "change_user",
        Asked::ListUsers(_) => "list_users",
        Asked::Authority(_) => "authority",
        Asked::ListAcls(_) => "list_acls",
        Asked::FindCoordinator(_) => "find_coordinator",
        Asked::GroupHeartbeat(_) => "group_heartbeat",
        Asked::CommitOffsets(_) => "commit_offsets",
        Asked::FetchOffsets(_) => "fetch_offsets",
        Asked::ListGroups(_) => "list_groups",
        Asked::DescribeGroup(_) => "describe_group",
        Asked::ResetOffsets(_) => "reset_offsets",
        Asked::DeleteGroup(_) => "delete_group",
        Asked::InitProducer(_) => "init_producer",
    }
}
