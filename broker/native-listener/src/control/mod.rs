//! Translates control messages: a protobuf request becomes a handler's call, and its result a response.

mod acl;
mod archive;
mod cluster;
mod dead_letters;
mod elections;
mod group_config;
mod group_losses;
mod groups;
mod keys;
mod mirrors;
mod offsets;
mod page;
mod principals;
mod quotas;
mod restore;
mod throttle;
mod topics;
mod transactions;
mod users;
mod values;

use quire_protocol::limits;
use quire_protocol::rpc::control::InitProducerResponse;
use quire_protocol::rpc::control::request::Body as Request;
use quire_protocol::rpc::control::response::Body as Response;
use quire_shard::error::RequestError;

pub(super) use groups::decode_partitions;
pub(super) use users::encode_certificate;
pub(super) use values::decode_topic_id;

use quire_handlers::producer_ids;

use super::session::Session;

/// Handles every request after the hello.
pub(super) async fn respond(session: &Session, request: Request) -> Result<Response, RequestError> {
    let caller = &session.caller;
    let context = &session.caller.context;
    Ok(match request {
        Request::Hello(_) => return Err(RequestError::invalid("hello was already sent")),
        Request::Login(_) => return Err(RequestError::invalid("a connection cannot change its user")),
        Request::DescribeCluster(_) => Response::DescribeCluster(cluster::describe(context)),
        Request::ListTopics(_) => Response::ListTopics(topics::list(caller)),
        Request::DescribeTopics(request) => Response::DescribeTopics(topics::describe(caller, request)?),
        Request::CreateTopic(request) => Response::CreateTopic(topics::create(caller, request).await?),
        Request::AlterTopic(request) => Response::AlterTopic(topics::alter(caller, request).await?),
        Request::TopicDefaults(request) => {
            Response::TopicDefaults(topics::handle_topic_defaults(caller, request).await?)
        }
        Request::DeleteTopic(request) => Response::DeleteTopic(topics::delete(caller, request).await?),
        Request::PurgeTopic(request) => Response::PurgeTopic(topics::purge(caller, request).await?),
        Request::PreviewPurge(request) => {
            Response::PreviewPurge(topics::preview_purge(caller, request).await?)
        }
        Request::UndeleteTopic(request) => Response::UndeleteTopic(topics::undelete(caller, request).await?),
        Request::ListDeletedTopics(_) => Response::ListDeletedTopics(topics::list_deleted(caller).await),
        Request::TrimTopic(request) => Response::TrimTopic(offsets::trim_topic(caller, request).await?),
        Request::CreateJoinToken(request) => {
            Response::CreateJoinToken(cluster::create_join_token(caller, request).await?)
        }
        Request::QuotaUsage(_) => Response::QuotaUsage(throttle::usage(caller)?),
        Request::ListOffsets(request) => Response::ListOffsets(offsets::list(caller, request).await?),
        Request::ReadKey(request) => Response::ReadKey(keys::read(caller, request).await?),
        Request::FindIds(request) => Response::FindIds(keys::find_ids(caller, request).await?),
        Request::ClusterStatus(asked) => Response::ClusterStatus(cluster::status(caller, asked).await?),
        Request::CheckInSync(_) => Response::CheckInSync(cluster::check_in_sync(caller).await?),
        Request::DismissEvents(request) => {
            Response::DismissEvents(cluster::dismiss_events(caller, request).await?)
        }
        Request::DrainBroker(request) => Response::DrainBroker(cluster::drain_broker(caller, request).await?),
        Request::RemoveBroker(request) => {
            Response::RemoveBroker(cluster::remove_broker(caller, request).await?)
        }
        Request::PlanRebalance(request) => {
            Response::PlanRebalance(cluster::plan_rebalance(caller, &request).await?)
        }
        Request::Reassign(request) => Response::Reassign(cluster::reassign(caller, request).await?),
        Request::ElectLeaders(request) => Response::ElectLeaders(elections::elect(caller, request).await?),
        Request::CheckpointArchive(request) => {
            Response::CheckpointArchive(archive::checkpoint(caller, request).await?)
        }
        Request::EnableArchive(_) => Response::EnableArchive(archive::enable(caller).await?),
        Request::DescribeArchive(request) => {
            Response::DescribeArchive(archive::describe(caller, request).await?)
        }
        Request::StartMirrors(request) => Response::StartMirrors(mirrors::start(caller, request).await?),
        Request::DescribeMirrors(request) => {
            Response::DescribeMirrors(mirrors::describe(caller, request).await?)
        }
        Request::RestoreArchive(request) => {
            Response::RestoreArchive(restore::restore(caller, request).await?)
        }
        Request::PromoteMirrors(request) => {
            Response::PromoteMirrors(mirrors::promote(caller, request).await?)
        }
        Request::PlanElection(request) => {
            Response::PlanElection(elections::plan_unclean_election(caller, request).await?)
        }
        Request::ChangeAcl(request) => Response::ChangeAcl(acl::change(caller, request).await?),
        Request::CertifyUser(request) => {
            Response::CertifyUser(users::issue_certificate(caller, request).await?)
        }
        Request::ChangeUser(request) => Response::ChangeUser(users::change(caller, request).await?),
        Request::DescribePrincipal(request) => {
            Response::DescribePrincipal(principals::describe(caller, &request.name).await?)
        }
        Request::PreviewAccess(request) => {
            Response::PreviewAccess(principals::preview(caller, request).await?)
        }
        Request::ListJoinTokens(_) => Response::ListJoinTokens(principals::list_join_tokens(caller)?),
        Request::WithdrawJoinToken(request) => {
            Response::WithdrawJoinToken(principals::withdraw_join_token(caller, &request.id).await?)
        }
        Request::ListUsers(request) => Response::ListUsers(users::list(caller, &request)?),
        Request::Authority(request) => Response::Authority(users::manage_authority(caller, request).await?),
        Request::ChangeAclBindings(request) => {
            Response::ChangeAclBindings(acl::change_bindings(caller, request).await?)
        }
        Request::CheckAcl(request) => Response::CheckAcl(acl::check(caller, &request)?),
        Request::ListAcls(request) => Response::ListAcls(acl::list(caller, request)?),
        Request::ListGroupConfigs(_) => Response::ListGroupConfigs(group_config::list(caller)),
        Request::DescribeGroupConfig(request) => {
            Response::DescribeGroupConfig(group_config::describe(caller, &request.group)?)
        }
        Request::AlterGroupConfig(request) => {
            Response::AlterGroupConfig(group_config::alter(caller, request).await?)
        }
        Request::ChangeQuota(request) => Response::ChangeQuota(quotas::change(caller, request).await?),
        Request::ListQuotas(request) => Response::ListQuotas(quotas::list(caller, request)?),
        Request::ResolveQuotas(request) => Response::ResolveQuotas(quotas::resolve(caller, request)?),
        Request::FindCoordinator(request) => {
            Response::FindCoordinator(groups::find_coordinator(caller, request).await?)
        }
        Request::GroupHeartbeat(request) => {
            Response::GroupHeartbeat(groups::heartbeat(session, request).await?)
        }
        Request::ShareHeartbeat(request) => {
            Response::ShareHeartbeat(groups::share_heartbeat(session, request).await?)
        }
        Request::MatchTopics(request) => Response::MatchTopics(groups::match_topics(caller, request).await?),
        Request::OpenShareSession(_) | Request::ShareSession(_) => {
            return Err(RequestError::invalid("this request belongs on the stream of a share session"));
        }
        Request::CommitOffsets(request) => Response::CommitOffsets(groups::commit(caller, request).await?),
        Request::FetchOffsets(request) => {
            Response::FetchOffsets(groups::fetch_offsets(caller, request).await?)
        }
        Request::ListGroups(_) => Response::ListGroups(groups::list(caller).await),
        Request::DescribeGroup(request) => Response::DescribeGroup(groups::describe(caller, request).await?),
        Request::ResetOffsets(request) => {
            Response::ResetOffsets(groups::reset_offsets(caller, request).await?)
        }
        Request::HoldGroup(request) => Response::HoldGroup(groups::hold(caller, request).await?),
        Request::DeleteOffsets(request) => {
            Response::DeleteOffsets(groups::delete_offsets(caller, request).await?)
        }
        Request::DismissLosses(request) => {
            Response::DismissLosses(group_losses::dismiss(caller, request).await?)
        }
        Request::PrepareKeys(request) => Response::PrepareKeys(keys::prepare(caller, request).await?),
        Request::WriteDeadLetters(request) => {
            Response::WriteDeadLetters(dead_letters::write(session, request).await?)
        }
        Request::PrepareRetries(request) => {
            Response::PrepareRetries(dead_letters::prepare_retries(caller, request).await?)
        }
        Request::DeleteGroup(request) => Response::DeleteGroup(groups::delete(caller, request).await?),
        Request::FindTransactionCoordinator(request) => {
            Response::FindTransactionCoordinator(transactions::find_coordinator(caller, request).await?)
        }
        Request::InitTransactions(request) => {
            Response::InitTransactions(transactions::init(caller, request).await?)
        }
        Request::CommitTransactionOffsets(request) => {
            Response::CommitTransactionOffsets(transactions::commit_offsets(caller, request).await?)
        }
        Request::EndTransaction(request) => {
            Response::EndTransaction(transactions::end(caller, request).await?)
        }
        Request::ListTransactions(request) => {
            Response::ListTransactions(transactions::list(caller, request).await?)
        }
        Request::DescribeTransaction(request) => {
            Response::DescribeTransaction(transactions::describe(caller, request).await?)
        }
        Request::AbortTransaction(request) => {
            Response::AbortTransaction(transactions::abort(caller, request).await?)
        }
        Request::AbortHangingTransaction(request) => {
            Response::AbortHangingTransaction(transactions::abort_hanging(caller, request).await?)
        }
        Request::InitProducer(_) => Response::InitProducer(InitProducerResponse {
            producer_id: producer_ids::next_id(caller).await?.0,
            producer_epoch: 0,
        }),
    })
}

/// The exceptions are short requests that running producers and consumers send all the time. Any other can list much of the cluster.
pub(super) fn may_compute_long(request: &Request) -> bool {
    let is_frequent = matches!(
        request,
        Request::ListOffsets(_)
            | Request::ReadKey(_)
            | Request::FindIds(_)
            | Request::FindCoordinator(_)
            | Request::GroupHeartbeat(_)
            | Request::ShareHeartbeat(_)
            | Request::CommitOffsets(_)
            | Request::InitProducer(_)
            | Request::CommitTransactionOffsets(_)
            | Request::EndTransaction(_)
    );
    !is_frequent || request.encoded_len() > limits::REQUEST_INLINE_BYTES_MAX
}

pub(super) fn request_label(request: Option<&Request>) -> &'static str {
    let Some(request) = request else { return "unknown" };
    match request {
        Request::Hello(_) => "hello",
        Request::Login(_) => "login",
        Request::DescribeCluster(_) => "describe_cluster",
        Request::ListTopics(_) => "list_topics",
        Request::DescribeTopics(_) => "describe_topics",
        Request::CreateTopic(_) => "create_topic",
        Request::AlterTopic(_) => "alter_topic",
        Request::TopicDefaults(_) => "topic_defaults",
        Request::DeleteTopic(_) => "delete_topic",
        Request::PurgeTopic(_) => "purge_topic",
        Request::PreviewPurge(_) => "preview_purge",
        Request::UndeleteTopic(_) => "undelete_topic",
        Request::ListDeletedTopics(_) => "list_deleted_topics",
        Request::TrimTopic(_) => "trim_topic",
        Request::CreateJoinToken(_) => "create_join_token",
        Request::QuotaUsage(_) => "quota_usage",
        Request::ListOffsets(_) => "list_offsets",
        Request::ReadKey(_) => "read_key",
        Request::FindIds(_) => "find_ids",
        Request::ClusterStatus(_) => "cluster_status",
        Request::CheckInSync(_) => "check_in_sync",
        Request::DismissEvents(_) => "dismiss_events",
        Request::DrainBroker(_) => "drain_broker",
        Request::RemoveBroker(_) => "remove_broker",
        Request::PlanRebalance(_) => "plan_rebalance",
        Request::Reassign(_) => "reassign",
        Request::ElectLeaders(_) => "elect_leaders",
        Request::CheckpointArchive(_) => "checkpoint_archive",
        Request::EnableArchive(_) => "enable_archive",
        Request::DescribeArchive(_) => "describe_archive",
        Request::StartMirrors(_) => "start_mirrors",
        Request::DescribeMirrors(_) => "describe_mirrors",
        Request::RestoreArchive(_) => "restore_archive",
        Request::PromoteMirrors(_) => "promote_mirrors",
        Request::PlanElection(_) => "plan_election",
        Request::ChangeAcl(_) => "change_acl",
        Request::CertifyUser(_) => "certify_user",
        Request::ChangeUser(_) => "change_user",
        Request::DescribePrincipal(_) => "describe_principal",
        Request::PreviewAccess(_) => "preview_access",
        Request::ListJoinTokens(_) => "list_join_tokens",
        Request::WithdrawJoinToken(_) => "withdraw_join_token",
        Request::ListUsers(_) => "list_users",
        Request::Authority(_) => "authority",
        Request::ChangeAclBindings(_) => "change_acl_bindings",
        Request::CheckAcl(_) => "check_acl",
        Request::ListAcls(_) => "list_acls",
        Request::ListGroupConfigs(_) => "list_group_configs",
        Request::DescribeGroupConfig(_) => "describe_group_config",
        Request::AlterGroupConfig(_) => "alter_group_config",
        Request::ChangeQuota(_) => "change_quota",
        Request::ListQuotas(_) => "list_quotas",
        Request::ResolveQuotas(_) => "resolve_quotas",
        Request::FindCoordinator(_) => "find_coordinator",
        Request::GroupHeartbeat(_) => "group_heartbeat",
        Request::ShareHeartbeat(_) => "share_heartbeat",
        Request::MatchTopics(_) => "match_topics",
        Request::OpenShareSession(_) => "open_share_session",
        Request::ShareSession(_) => "share_session",
        Request::CommitOffsets(_) => "commit_offsets",
        Request::FetchOffsets(_) => "fetch_offsets",
        Request::ListGroups(_) => "list_groups",
        Request::DescribeGroup(_) => "describe_group",
        Request::ResetOffsets(_) => "reset_offsets",
        Request::HoldGroup(_) => "hold_group",
        Request::DismissLosses(_) => "dismiss_losses",
        Request::PrepareKeys(_) => "prepare_keys",
        Request::WriteDeadLetters(_) => "write_dead_letters",
        Request::PrepareRetries(_) => "prepare_retries",
        Request::DeleteGroup(_) => "delete_group",
        Request::DeleteOffsets(_) => "delete_offsets",
        Request::InitProducer(_) => "init_producer",
        Request::FindTransactionCoordinator(_) => "find_transaction_coordinator",
        Request::InitTransactions(_) => "init_transactions",
        Request::CommitTransactionOffsets(_) => "commit_transaction_offsets",
        Request::EndTransaction(_) => "end_transaction",
        Request::ListTransactions(_) => "list_transactions",
        Request::DescribeTransaction(_) => "describe_transaction",
        Request::AbortTransaction(_) => "abort_transaction",
        Request::AbortHangingTransaction(_) => "abort_hanging_transaction",
    }
}
