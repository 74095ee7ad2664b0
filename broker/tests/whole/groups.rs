//! Groups through raw native requests: finding the coordinator, and permissions.

use anyhow::{Context, Result, bail, ensure};
use quire_broker::Broker;
use quire_protocol::rpc::control::{
    self, AclOperation, CreateTopicRequest, ElectLeadersRequest, FindCoordinatorRequest,
    GroupHeartbeatRequest, GroupHeartbeatResponse, ReassignRequest, request, response,
};
use quire_protocol::{ErrorCode, OFFSETS_TOPIC, TopicId};
use quire_test_support::{EmbeddedCluster, wait_until, wait_within};

use crate::access;
use crate::support::{RawClient, TIMEOUT, start_connected};

const GROUP: &str = "billing";
const TOPIC: &str = "flights";

struct Cluster {
    brokers: Vec<Broker>,
    clients: Vec<RawClient>,
    _dirs: Vec<tempfile::TempDir>,
}

impl Cluster {
    /// Three brokers that all hold the topic.
    async fn start() -> Result<Cluster> {
        let EmbeddedCluster { dirs, brokers } = EmbeddedCluster::start(3, |_, builder| builder).await?;
        let mut clients = Vec::new();
        for broker in &brokers {
            clients.push(RawClient::connect(broker).await?);
        }
        wait_until("all of them take partitions", async || {
            let create =
                CreateTopicRequest { name: TOPIC.into(), partitions: 2, replicas: 3, ..Default::default() };
            let created = clients[0].rpc(request::Body::CreateTopic(create)).await?;
            Ok(matches!(created, response::Body::CreateTopic(_)).then_some(()))
        })
        .await?;
        Ok(Cluster { brokers, clients, _dirs: dirs })
    }

    /// Returns the group's coordinator and partition, according to one broker.
    async fn find_coordinator(&self, at: usize) -> Result<Option<(u32, u32)>> {
        Ok(match self.clients[at].rpc(find_coordinator_request(GROUP)).await? {
            response::Body::FindCoordinator(found) => Some((found.broker_id, found.partition)),
            _ => None,
        })
    }

    fn client_of(&self, broker: u32) -> Result<&RawClient> {
        let at = self.brokers.iter().position(|known| known.id().0 == broker);
        Ok(&self.clients[at.context("it is one of them")?])
    }
}

fn join_heartbeat(member: &str, topics: &[&str]) -> GroupHeartbeatRequest {
    GroupHeartbeatRequest {
        group: GROUP.into(),
        member: member.into(),
        has_subscription: true,
        topics: topics.iter().map(|topic| (*topic).into()).collect(),
        session_timeout_ms: 60_000,
        ..Default::default()
    }
}

fn member_heartbeat(member: &str, epoch: i32) -> GroupHeartbeatRequest {
    GroupHeartbeatRequest {
        group: GROUP.into(),
        member: member.into(),
        member_epoch: epoch,
        ..Default::default()
    }
}

async fn send_heartbeat(
    client: &RawClient,
    heartbeat: GroupHeartbeatRequest,
) -> Result<Result<GroupHeartbeatResponse, control::Error>> {
    match client.rpc(request::Body::GroupHeartbeat(heartbeat)).await? {
        response::Body::GroupHeartbeat(answer) => Ok(Ok(answer)),
        response::Body::Error(error) => Ok(Err(error)),
        other => bail!("unexpected response {other:?}"),
    }
}

async fn until_accepted(
    what: &str,
    client: &RawClient,
    heartbeat: GroupHeartbeatRequest,
) -> Result<GroupHeartbeatResponse> {
    wait_until(what, async || Ok(send_heartbeat(client, heartbeat.clone()).await?.ok())).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_continues_after_the_coordinator_moves() -> Result<()> {
    let cluster = Cluster::start().await?;
    let (first, partition) =
        wait_until("there is a coordinator", async || cluster.find_coordinator(0).await).await?;
    let joined =
        until_accepted("the member has joined", cluster.client_of(first)?, join_heartbeat("m1", &[TOPIC]))
            .await?;

    let mut replicas: Vec<u32> = cluster.brokers.iter().map(|broker| broker.id().0).collect();
    replicas.sort_by_key(|id| *id == first);
    let preferred = replicas[0];
    let reassign = ReassignRequest { topic: OFFSETS_TOPIC.into(), partition, replicas, give_up: false };
    let reassigned = cluster.clients[0].rpc(request::Body::Reassign(reassign)).await?;
    ensure!(matches!(reassigned, response::Body::Reassign(_)), "unexpected response {reassigned:?}");
    wait_until("another leads", async || {
        let elect = ElectLeadersRequest { topic: OFFSETS_TOPIC.into(), ..ElectLeadersRequest::default() };
        cluster.clients[0].rpc(request::Body::ElectLeaders(elect)).await?;
        Ok((cluster.find_coordinator(0).await? == Some((preferred, partition))).then_some(()))
    })
    .await?;

    // The old coordinator may stop before its broker has the metadata that names the new one.
    wait_until("the old coordinator names the new one", async || {
        let answer =
            send_heartbeat(cluster.client_of(first)?, member_heartbeat("m1", joined.member_epoch)).await?;
        let rejected = answer.err().filter(|error| error.error_code() == ErrorCode::NotCoordinator);
        Ok(rejected.filter(|error| error.message.contains(&preferred.to_string())))
    })
    .await?;
    let answer = until_accepted(
        "the new coordinator responds",
        cluster.client_of(preferred)?,
        member_heartbeat("m1", joined.member_epoch),
    )
    .await?;
    ensure!(answer.member_epoch == joined.member_epoch, "the member epoch is unchanged: {answer:?}");
    ensure!(!answer.has_assignment, "the assignment is unchanged");
    Ok(())
}

/// Like [`access::start_with_anonymous`], but also waits for a group coordinator.
async fn start_with_anonymous() -> Result<(Broker, tempfile::TempDir, RawClient, RawClient)> {
    let (broker, dir, admin, anonymous) = access::start_with_anonymous().await?;
    wait_until("there is a coordinator", async || {
        let found = admin.rpc(find_coordinator_request(GROUP)).await?;
        Ok(matches!(found, response::Body::FindCoordinator(_)).then_some(()))
    })
    .await?;
    Ok((broker, dir, admin, anonymous))
}

fn find_coordinator_request(group: &str) -> request::Body {
    request::Body::FindCoordinator(FindCoordinatorRequest { group: group.into(), operation: 0 })
}

/// Grants the anonymous client a permission on a prefix, or revokes it.
pub async fn change_acl(
    admin: &RawClient,
    operation: AclOperation,
    prefix: &str,
    remove: bool,
) -> Result<()> {
    let is_of_groups = operation == AclOperation::Join;
    let (topic_prefix, group_prefix) = if is_of_groups { ("", prefix) } else { (prefix, "") };
    let acl = control::Acl {
        principal: "anonymous".into(),
        operation: operation.into(),
        topic_prefix: topic_prefix.into(),
        group_prefix: group_prefix.into(),
    };
    let changed =
        admin.rpc(request::Body::ChangeAcl(control::ChangeAclRequest { acl: Some(acl), remove })).await?;
    ensure!(matches!(changed, response::Body::ChangeAcl(_)), "unexpected response {changed:?}");
    Ok(())
}

#[tokio::test]
async fn only_the_joining_principal_acts_for_a_member() -> Result<()> {
    let (_broker, _dir, admin, anonymous) = start_with_anonymous().await?;
    let topic = admin.create_topic(TOPIC, &[]).await?.topic;
    for (operation, prefix) in [(AclOperation::Join, GROUP), (AclOperation::Consume, TOPIC)] {
        change_acl(&admin, operation, prefix, false).await?;
    }
    let joined = until_accepted("the member has joined", &admin, join_heartbeat("m1", &[TOPIC])).await?;

    let rejected = async |heartbeat: GroupHeartbeatRequest| {
        let answer = send_heartbeat(&anonymous, heartbeat.clone()).await?;
        let error = answer.err().with_context(|| format!("{heartbeat:?} is accepted"))?;
        anyhow::Ok(error.error_code())
    };
    for epoch in [joined.member_epoch, 0, -1, -2] {
        let auth_message = GroupHeartbeatRequest { member_epoch: epoch, ..join_heartbeat("m1", &[TOPIC]) };
        ensure!(rejected(auth_message).await? == ErrorCode::NotAuthorized, "in epoch {epoch}");
    }
    let commit = commit_request(topic, "m1", joined.member_epoch);
    ensure!(anonymous.rpc_error(commit.clone()).await? == ErrorCode::NotAuthorized, "in the member's name");
    let unnamed = send_heartbeat(&admin, join_heartbeat("", &[TOPIC]))
        .await?
        .err()
        .context("a joining member must choose an id")?;
    ensure!(unnamed.error_code() == ErrorCode::InvalidRequest, "{}", unnamed.message);
    ensure!(
        rejected(join_heartbeat("m2", &[])).await? == ErrorCode::InvalidRequest,
        "a joining member must name topics"
    );
    ensure!(
        rejected(join_heartbeat("m2", &["secret"])).await? == ErrorCode::NotAuthorized,
        "that it may consume"
    );
    ensure!(
        send_heartbeat(&admin, member_heartbeat("m1", joined.member_epoch)).await?.is_ok(),
        "the member is there"
    );
    let committed = admin.rpc(commit).await?;
    ensure!(is_committed(&committed), "by the member's principal: {committed:?}");
    ensure!(send_heartbeat(&admin, member_heartbeat("m1", -1)).await?.is_ok(), "it leaves");
    Ok(())
}

/// Builds a commit of offset 1. Without a member id it is a standalone consumer's.
fn commit_request(topic: TopicId, member: &str, epoch: i32) -> request::Body {
    let offset =
        control::CommittedOffset { topic_id: topic.as_bytes().to_vec(), offset: 1, ..Default::default() };
    request::Body::CommitOffsets(control::CommitOffsetsRequest {
        group: GROUP.into(),
        member: member.into(),
        member_epoch: epoch,
        offsets: vec![offset],
    })
}

fn is_committed(answer: &response::Body) -> bool {
    matches!(answer, response::Body::CommitOffsets(reported) if reported.errors.iter().all(|error| error.code == 0))
}

fn describe_request() -> request::Body {
    request::Body::DescribeGroup(control::DescribeGroupRequest { group: GROUP.into() })
}

/// Lists the visible groups, each with its visible topics.
async fn list_groups(client: &RawClient) -> Result<Vec<(String, Vec<String>)>> {
    match client.rpc(request::Body::ListGroups(control::ListGroupsRequest {})).await? {
        response::Body::ListGroups(listed) => {
            Ok(listed.groups.into_iter().map(|group| (group.group, group.topics)).collect())
        }
        other => bail!("unexpected response {other:?}"),
    }
}

#[tokio::test]
async fn every_group_request_needs_join_permission() -> Result<()> {
    let (_broker, _dir, admin, anonymous) = start_with_anonymous().await?;
    let topic = admin.create_topic(TOPIC, &[]).await?.topic;
    change_acl(&admin, AclOperation::Consume, "", false).await?;
    change_acl(&admin, AclOperation::Join, "bills", false).await?;
    let joined = until_accepted("the member has joined", &admin, join_heartbeat("m1", &[TOPIC])).await?;
    ensure!(is_committed(&admin.rpc(commit_request(topic, "m1", joined.member_epoch)).await?));

    let simple = || commit_request(topic, "", 0);
    let fetch = control::FetchOffsetsRequest { group: GROUP.into(), ..Default::default() };
    let fetch = request::Body::FetchOffsets(fetch);
    let reset = control::ResetOffsetsRequest { group: GROUP.into(), ..Default::default() };
    let reset = request::Body::ResetOffsets(reset);
    let delete = request::Body::DeleteGroup(control::DeleteGroupRequest { group: GROUP.into() });
    for (body, what, permission) in [
        (find_coordinator_request(GROUP), "join", "member"),
        (request::Body::GroupHeartbeat(join_heartbeat("m2", &[TOPIC])), "join", "member"),
        (request::Body::GroupHeartbeat(member_heartbeat("m1", joined.member_epoch)), "join", "member"),
        (simple(), "commit offsets of", "read"),
        (commit_request(topic, "m1", joined.member_epoch), "commit offsets of", "member"),
        (fetch.clone(), "look at", "describe"),
        (describe_request(), "look at", "describe"),
        (reset, "reset", "read"),
        (delete.clone(), "delete", "delete"),
    ] {
        let response::Body::Error(error) = anonymous.rpc(body.clone()).await? else {
            bail!("{body:?} is accepted")
        };
        ensure!(error.error_code() == ErrorCode::NotAuthorized, "{body:?}");
        let reported = format!(
            "\"anonymous\" may not {what} group \"billing\"; an administrator grants the permission with: \
             quire acl add anonymous {permission} --exact-group billing"
        );
        ensure!(error.message == reported, "{}", error.message);
    }
    let unknown = request::Body::DescribeGroup(control::DescribeGroupRequest { group: "unknown".into() });
    ensure!(
        anonymous.rpc_error(unknown).await? == ErrorCode::NotAuthorized,
        "alike whether there is one or not"
    );
    ensure!(list_groups(&anonymous).await?.is_empty(), "groups without a permission are hidden");
    ensure!(list_groups(&admin).await? == [(GROUP.to_owned(), vec![TOPIC.to_owned()])]);
    let response::Body::DescribeGroup(group) = admin.rpc(describe_request()).await? else {
        bail!("it is there")
    };
    ensure!((group.members.len(), group.offsets.len()) == (1, 1), "nothing of it happened: {group:?}");

    ensure!(send_heartbeat(&admin, member_heartbeat("m1", -1)).await?.is_ok(), "it leaves");
    change_acl(&admin, AclOperation::Join, "billing", false).await?;
    ensure!(is_committed(&anonymous.rpc(simple()).await?), "a standalone consumer needs the same permission");
    ensure!(
        matches!(anonymous.rpc(fetch).await?, response::Body::FetchOffsets(reported) if reported.offsets.len() == 1)
    );
    ensure!(
        matches!(anonymous.rpc(delete).await?, response::Body::DeleteGroup(_)),
        "join permission allows deleting the group"
    );
    Ok(())
}

#[tokio::test]
async fn joining_needs_group_and_topic_permissions() -> Result<()> {
    let (_broker, _dir, admin, anonymous) = start_with_anonymous().await?;
    let topic = admin.create_topic(TOPIC, &[]).await?.topic;
    change_acl(&admin, AclOperation::Join, "bill", false).await?;
    let rejected = send_heartbeat(&anonymous, join_heartbeat("m1", &[TOPIC]))
        .await?
        .err()
        .context("it may not consume")?;
    ensure!(
        rejected.message
            == "\"anonymous\" may not consume topic \"flights\"; an administrator grants the permission with: \
                quire acl add anonymous consume --topic flights",
        "{}",
        rejected.message
    );
    ensure!(
        anonymous.rpc_error(commit_request(topic, "", 0)).await? == ErrorCode::NotAuthorized,
        "nor by itself"
    );
    change_acl(&admin, AclOperation::Consume, TOPIC, false).await?;
    let joined = until_accepted("the member has joined", &anonymous, join_heartbeat("m1", &[TOPIC])).await?;
    let committed = anonymous.rpc(commit_request(topic, "m1", joined.member_epoch)).await?;
    ensure!(is_committed(&committed), "{committed:?}");
    ensure!(matches!(anonymous.rpc(describe_request()).await?, response::Body::DescribeGroup(_)));
    ensure!(list_groups(&anonymous).await? == [(GROUP.to_owned(), vec![TOPIC.to_owned()])]);

    change_acl(&admin, AclOperation::Consume, TOPIC, true).await?;
    ensure!(
        list_groups(&anonymous).await? == [(GROUP.to_owned(), Vec::new())],
        "listing a topic needs a permission on it"
    );
    let described = anonymous.rpc(describe_request()).await?;
    ensure!(
        matches!(described, response::Body::DescribeGroup(_)) && !format!("{described:?}").contains(TOPIC),
        "the owner sees its group, without the topic: {described:?}"
    );
    change_acl(&admin, AclOperation::Join, "bill", true).await?;
    let rejected = send_heartbeat(&anonymous, member_heartbeat("m1", joined.member_epoch))
        .await?
        .err()
        .context("its permission is revoked")?;
    ensure!(rejected.error_code() == ErrorCode::NotAuthorized, "{}", rejected.message);
    ensure!(
        send_heartbeat(&anonymous, member_heartbeat("m1", -1)).await?.is_ok(),
        "leaving needs no permission"
    );
    let response::Body::DescribeGroup(group) = admin.rpc(describe_request()).await? else {
        bail!("it is there")
    };
    ensure!(group.members.is_empty(), "{group:?}");
    Ok(())
}

#[tokio::test]
async fn acl_has_either_a_topic_or_a_group_prefix() -> Result<()> {
    let (_broker, _dir, admin, _anonymous) = start_with_anonymous().await?;
    change_acl(&admin, AclOperation::Join, "bill", false).await?;
    let response::Body::ListAcls(reported) =
        admin.rpc(request::Body::ListAcls(control::ListAclsRequest::default())).await?
    else {
        bail!("ACLs are listed")
    };
    let given = control::Acl {
        principal: "anonymous".into(),
        operation: AclOperation::Join.into(),
        topic_prefix: String::new(),
        group_prefix: "bill".into(),
    };
    ensure!(reported.acls == [given.clone()], "{reported:?}");
    for (operation, topic_prefix, group_prefix) in
        [(AclOperation::Join, "t", ""), (AclOperation::Join, "t", "g"), (AclOperation::Consume, "", "g")]
    {
        let acl = control::Acl {
            operation: operation.into(),
            topic_prefix: topic_prefix.into(),
            group_prefix: group_prefix.into(),
            ..given.clone()
        };
        let change = control::ChangeAclRequest { acl: Some(acl), remove: false };
        ensure!(admin.rpc_error(request::Body::ChangeAcl(change)).await? == ErrorCode::InvalidRequest);
    }
    Ok(())
}

#[tokio::test]
async fn names_with_control_characters_are_rejected() -> Result<()> {
    let (_broker, _dir, admin, _anonymous) = start_with_anonymous().await?;
    admin.create_topic(TOPIC, &[]).await?;
    for joins in [
        GroupHeartbeatRequest { group: "two\nlines".into(), ..join_heartbeat("m1", &[TOPIC]) },
        join_heartbeat("bell\u{7}", &[TOPIC]),
        GroupHeartbeatRequest { client_name: "\u{1b}[2J".into(), ..join_heartbeat("m1", &[TOPIC]) },
    ] {
        let rejected = wait_within(TIMEOUT, "it is decided", async || {
            let answer = send_heartbeat(&admin, joins.clone()).await?;
            let error = answer.err().context("it joins")?;
            Ok((error.error_code() != ErrorCode::CoordinatorLoading).then_some(error))
        })
        .await?;
        ensure!(rejected.error_code() == ErrorCode::InvalidRequest, "{}", rejected.message);
        ensure!(rejected.message.ends_with("all characters are allowed but control characters"));
    }
    ensure!(list_groups(&admin).await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeat_fails_while_too_few_replicas_are_in_sync() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.clients[0].wait_until_any_broker_may_stop().await?;
    let (leader, _) =
        wait_until("there is a coordinator", async || cluster.find_coordinator(0).await).await?;
    let joined =
        until_accepted("the member has joined", cluster.client_of(leader)?, join_heartbeat("m1", &[TOPIC]))
            .await?;
    let needs = async |cluster: &Cluster, replicas: &str| {
        let alter = control::AlterTopicRequest {
            name: OFFSETS_TOPIC.into(),
            set_config: [("min.insync.replicas".to_owned(), replicas.to_owned())].into(),
            ..Default::default()
        };
        let altered = cluster.client_of(leader)?.rpc(request::Body::AlterTopic(alter)).await?;
        ensure!(matches!(altered, response::Body::AlterTopic(_)), "unexpected response {altered:?}");
        Ok(())
    };
    needs(&cluster, "3").await?;
    let away =
        cluster.brokers.iter().position(|broker| broker.id().0 != leader).context("there are others")?;
    cluster.clients.remove(away);
    cluster.brokers.remove(away).shutdown().await;
    wait_within(TIMEOUT, "the heartbeat fails", async || {
        let answer =
            send_heartbeat(cluster.client_of(leader)?, member_heartbeat("m1", joined.member_epoch)).await?;
        Ok(answer.err().filter(|error| error.error_code() == ErrorCode::NotEnoughReplicas))
    })
    .await?;
    let listed =
        cluster.client_of(leader)?.rpc(request::Body::ListGroups(control::ListGroupsRequest {})).await?;
    let response::Body::ListGroups(listed) = listed else { bail!("unexpected response {listed:?}") };
    ensure!(!listed.loading.is_empty(), "the list reports loading partitions: {listed:?}");
    needs(&cluster, "2").await?;
    let answer =
        until_accepted("it goes on", cluster.client_of(leader)?, member_heartbeat("m1", joined.member_epoch))
            .await?;
    ensure!(answer.member_epoch == joined.member_epoch && !answer.has_assignment, "as it was: {answer:?}");
    Ok(())
}

#[tokio::test]
async fn unsafe_settings_of_the_offsets_topic_are_rejected() -> Result<()> {
    let (_started, client) = start_connected().await?;
    wait_until("the topic is there", async || {
        let found = client.rpc(find_coordinator_request(GROUP)).await?;
        Ok(matches!(found, response::Body::FindCoordinator(_)).then_some(()))
    })
    .await?;
    let alter = |set: &[(&str, &str)], unset: &[&str]| {
        request::Body::AlterTopic(control::AlterTopicRequest {
            name: OFFSETS_TOPIC.into(),
            set_config: set.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
            unset_config: unset.iter().map(|key| (*key).to_owned()).collect(),
            ..Default::default()
        })
    };
    for setting in [
        ("cleanup.policy", "delete"),
        ("retention.ms", "1000"),
        ("retention.bytes", "1000"),
        ("delete.retention.ms", "0"),
        ("sync", "interval"),
        ("unclean.leader.election.enable", "true"),
    ] {
        ensure!(client.rpc_error(alter(&[setting], &[])).await? == ErrorCode::NotPossible, "{setting:?}");
        ensure!(client.rpc_error(alter(&[], &[setting.0])).await? == ErrorCode::NotPossible, "{setting:?}");
    }
    let harmless = client.rpc(alter(&[("segment.bytes", "1048576")], &[])).await?;
    ensure!(matches!(harmless, response::Body::AlterTopic(_)), "unexpected response {harmless:?}");
    Ok(())
}
