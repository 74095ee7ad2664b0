//! Group permissions: errors name the missing permission and the command that grants it.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_broker::Broker;
use quire_client::acl::{AclBinding, Operation, ResourceType};
use quire_client::{
    Acl, AclOperation, Attempt, Client, Condition, ConsumeError, Error, ErrorCode, GroupConsumer, Groups,
    HandlerError, KeyHash, NewTopic, Offset, Partitioner, Profile, Record, SendIfError,
};
use quire_test_support::wait_within;
use tempfile::TempDir;
use tokio::time::timeout;

use crate::grouping::member_builder;
use crate::retrying::send_retry;
use crate::sharing::until_stats;
use crate::support::{TIMEOUT, connect, fast_retry_config, record};

/// A broker with a topic `t` of one record, its administrator, and an anonymous client.
struct AdminAndGuest {
    _broker: Broker,
    _dir: TempDir,
    admin: Client,
    guest: Client,
}

impl AdminAndGuest {
    async fn start() -> AdminAndGuest {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let broker = Broker::builder().data_dir(dir.path()).anonymous(true).start().await.expect("it starts");
        let admin = connect(&broker).await;
        let profile = Profile::new(format!("quire://{}", broker.address()))
            .authority_pem(broker.credentials().authority_pem);
        let guest = Client::connect_configured(profile, fast_retry_config()).await.expect("it is let in");
        assert_eq!((admin.principal(), guest.principal()), ("admin", "anonymous"));
        admin.admin().create_topic(NewTopic::new("t")).await.expect("created");
        admin.producer().build().send("t", record("a record")).await.expect("acknowledged");
        AdminAndGuest { _broker: broker, _dir: dir, admin, guest }
    }

    fn acl(operation: AclOperation, prefix: &str) -> Acl {
        Acl { principal: "anonymous".into(), operation, prefix: prefix.into() }
    }

    async fn grant(&self, operation: AclOperation, prefix: &str) {
        self.admin.admin().add_acl(AdminAndGuest::acl(operation, prefix)).await.expect("given");
    }
}

/// Returns the error with which the group rejects a member.
async fn join_error(client: &Client, group: &str) -> String {
    let mut consumer = member_builder(client, group).build().expect("settings that hold");
    let refused = timeout(TIMEOUT, consumer.next()).await.expect("in time").expect_err("it may not join");
    assert_eq!(refused.code(), Some(ErrorCode::NotAuthorized), "{refused}");
    refused.to_string()
}

async fn expect_record(consumer: &mut GroupConsumer) {
    timeout(TIMEOUT, consumer.next()).await.expect("in time").expect("a record");
}

#[tokio::test(flavor = "multi_thread")]
async fn joining_needs_join_and_consume_permissions() {
    let two = AdminAndGuest::start().await;
    two.grant(AclOperation::Consume, "t").await;
    let message = join_error(&two.guest, "billing").await;
    let missing = "\"anonymous\" may not join group \"billing\"; an administrator grants the permission with: \
                   quire acl add anonymous member --exact-group billing";
    assert!(message.contains(missing), "{message}");
    let described = two.guest.admin().describe_group("billing").await.expect_err("it may not know");
    assert_eq!(described.code(), Some(ErrorCode::NotAuthorized), "{described}");

    two.grant(AclOperation::Join, "billing").await;
    two.admin.admin().remove_acl(AdminAndGuest::acl(AclOperation::Consume, "t")).await.expect("taken away");
    let message = join_error(&two.guest, "billing").await;
    let missing = "\"anonymous\" may not consume topic \"t\"; an administrator grants the permission with: \
                   quire acl add anonymous consume --topic t";
    assert!(message.contains(missing), "{message}");

    two.grant(AclOperation::Consume, "t").await;
    let mut consumer = member_builder(&two.guest, "billing").build().expect("settings that hold");
    expect_record(&mut consumer).await;
    consumer.commit_sync().await.expect("committed");
    consumer.leave().await.expect("it leaves");
    let mut other = member_builder(&two.admin, "audit").build().expect("settings that hold");
    expect_record(&mut other).await;
    let names = |groups: Groups| groups.groups.into_iter().map(|group| group.name).collect::<Vec<_>>();
    let seen = names(two.guest.admin().list_groups().await.expect("a list"));
    assert_eq!(seen, ["billing"], "one's own, and no other");
    let seen = names(two.admin.admin().list_groups().await.expect("a list"));
    assert_eq!(seen, ["audit", "billing"]);
    let refused = two.guest.admin().delete_group("audit").await.expect_err("it is not its own");
    assert_eq!(refused.code(), Some(ErrorCode::NotAuthorized), "{refused}");
    two.guest.admin().delete_group("billing").await.expect("it is its own");
}

/// Otherwise its partitions would stay unread until its session timed out.
#[tokio::test(flavor = "multi_thread")]
async fn member_leaves_when_its_permission_is_revoked() {
    let two = AdminAndGuest::start().await;
    two.grant(AclOperation::Consume, "t").await;
    two.grant(AclOperation::Join, "").await;
    let settings = member_builder(&two.guest, "billing").session_timeout(Duration::from_secs(600));
    let mut consumer = settings.commit_manually().build().expect("settings that hold");
    expect_record(&mut consumer).await;
    two.admin.admin().remove_acl(AdminAndGuest::acl(AclOperation::Join, "")).await.expect("taken away");
    let refused = timeout(TIMEOUT, consumer.next()).await.expect("in time").expect_err("its right is gone");
    assert_eq!(refused.code(), Some(ErrorCode::NotAuthorized), "{refused}");
    let _ = consumer.leave().await;
    let described = two.admin.admin().describe_group("billing").await.expect("it is there");
    assert_eq!(described.members, [], "long before its session is over");
}

#[tokio::test(flavor = "multi_thread")]
async fn group_name_with_line_break_is_rejected() {
    let two = AdminAndGuest::start().await;
    let odd = "two\nlines";
    let builders = [
        member_builder(&two.admin, odd),
        member_builder(&two.admin, ""),
        member_builder(&two.admin, &"g".repeat(256)),
        member_builder(&two.admin, "g").instance_id(odd),
        member_builder(&two.admin, "g").rack(odd),
        member_builder(&two.admin, "g").client_name(odd),
    ];
    for builder in builders {
        let built = builder.clone().build();
        assert_matches!(built, Err(ConsumeError::InvalidSettings(_)), "{builder:?}");
    }
    let why = member_builder(&two.admin, odd).build().expect_err("no group has the name").to_string();
    assert_eq!(why, "a group's name has '\\n'; all characters are allowed but control characters");
    let reset = two.admin.admin().reset_group(odd, &BTreeMap::new(), &BTreeSet::new()).await;
    assert_matches!(reset, Err(Error::InvalidRequest(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_pool_needs_its_permissions_at_the_start_and_ends_without_them() {
    let two = AdminAndGuest::start().await;
    two.grant(AclOperation::Consume, "t").await;
    two.grant(AclOperation::Join, "").await;
    let member = member_builder(&two.guest, "g").session_timeout(Duration::from_secs(3));
    let start = || member.clone().workers(1).dead_letter_topic("failed").start(async |_| Ok(()));
    for (operation, role) in [(AclOperation::Produce, "produce"), (AclOperation::Manage, "create")] {
        let message = start().await.expect_err("it lacks a permission").to_string();
        assert!(message.contains(&format!("quire acl add anonymous {role} --topic failed")), "{message}");
        two.grant(operation, "failed").await;
    }
    let pool = start().await.expect("it starts");
    two.admin.admin().remove_acl(AdminAndGuest::acl(AclOperation::Join, "")).await.expect("taken away");
    let error = pool.run_until(tokio::time::sleep(TIMEOUT)).await.expect_err("it may not join");
    assert!(error.to_string().contains("may not join"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pools_letters_and_retries_need_no_grant_and_show_no_record_to_others() {
    let two = AdminAndGuest::start().await;
    two.grant(AclOperation::Consume, "t").await;
    two.grant(AclOperation::Join, "g").await;
    let handler = async |attempt: Attempt| match attempt.value_str() {
        Some("again") => Ok(()),
        _ => Err(HandlerError::dead("malformed")),
    };
    let pool = member_builder(&two.guest, "g").workers(1).start(handler).await.expect("it starts");
    until_stats(&pool, "the letter is stored", |stats| stats.dead == 1).await;
    send_retry(&two.admin, "g", Offset(0), "again").await;
    until_stats(&pool, "the retry is done", |stats| stats.processed == 1).await;

    // A commit for a purged topic would fail.
    wait_within(TIMEOUT, "the retry is committed", async || {
        let offsets = two.admin.admin().describe_group("g").await.ok()?.offsets;
        offsets.iter().any(|it| it.topic == "dlq.g.retries" && it.offset == Offset(1)).then_some(())
    })
    .await;

    // The member's permission ends with the retry topic.
    two.admin.admin().purge_topic("dlq.g.retries").await.expect("purged");
    until_stats(&pool, "the partition is revoked", |stats| stats.partitions == 1).await;
    pool.shutdown().await.expect("it leaves");

    send_retry(&two.admin, "g", Offset(0), "again").await;
    for (operation, prefix) in [(AclOperation::Consume, "t"), (AclOperation::Join, "g")] {
        two.admin.admin().remove_acl(AdminAndGuest::acl(operation, prefix)).await.expect("taken away");
    }
    two.grant(AclOperation::Consume, "dlq.").await;
    two.grant(AclOperation::Produce, "dlq.").await;
    for topic in ["dlq.g", "dlq.g.retries"] {
        let read = async { two.guest.consumer().topic(topic).build().await?.try_next().await };
        let refusal = read.await.expect_err("it may not read the origin").to_string();
        assert!(refusal.contains("records of \"t\""), "{refusal}");
    }
    let refusal = two
        .guest
        .producer()
        .build()
        .send("dlq.g.retries", record("forged"))
        .await
        .expect_err("it is not its group");
    assert!(refusal.to_string().contains("may not reset"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_read_with_consume_and_appended_to_with_produce() {
    let two = AdminAndGuest::start().await;
    for (topic, operation) in [("read", AclOperation::Consume), ("written", AclOperation::Produce)] {
        let indexed = NewTopic::new(topic).config("key.index.enable", "true");
        two.admin.admin().create_topic(indexed).await.expect("created");
        two.admin.producer().build().send(topic, Record::new("k", "v")).await.expect("acknowledged");
        two.grant(operation, topic).await;
    }
    let producer = two.guest.producer().build();
    let append =
        async |topic| producer.send_if(topic, [Record::new("k", "v")], Condition::no_record("k")).await;
    assert!(two.guest.latest("read", "k").await.is_ok_and(|last| last.is_some()));
    let denied = append("read").await;
    assert_matches!(&denied, Err(SendIfError::Send(error)) if error.code() == Some(ErrorCode::NotAuthorized));
    assert!(append("written").await.is_err_and(|error| error.is_conflict()));
    let denied = two.guest.history("written", "k").await.expect_err("it may not consume");
    assert_eq!(denied.code(), Some(ErrorCode::NotAuthorized));
}

#[tokio::test(flavor = "multi_thread")]
async fn more_permissions_than_a_page_are_added_listed_and_deleted_with_their_user() -> Result<(), Error> {
    let two = AdminAndGuest::start().await;
    let admin = two.admin.admin();
    admin.create_user("billing").await?;
    two.grant(AclOperation::Join, "g").await;
    let entry =
        |index| AclBinding::new("billing", Operation::Read, ResourceType::Topic, format!("{index:04}"));
    let entries: Vec<_> = (0..4200).map(entry).chain([entry(4200).denied()]).collect();
    admin.add_acl_bindings(&entries).await?;
    let listed = admin.list_permissions().await?;
    assert!(listed.acls.len() == 1 && listed.bindings == entries);
    assert!(admin.list_permissions_of("billing").await?.bindings == entries);
    admin.delete_user("billing").await?;
    assert_eq!(admin.list_permissions().await?.bindings, entries[4200..]);
    admin.remove_acl_bindings(&entries).await?;
    assert!(admin.remove_acl_bindings(&entries).await.is_err(), "none of them is left");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_that_may_not_consume_appends_only_with_the_topics_partitioner() {
    let two = AdminAndGuest::start().await;
    let topic = NewTopic::new("keys").partitions(6).config("key.index.enable", "true");
    two.admin.admin().create_topic(topic).await.expect("created");
    two.grant(AclOperation::Produce, "keys").await;
    let by_murmur2 = two.guest.producer().partitioner(Partitioner::Hash(KeyHash::Murmur2)).build();
    let by_crc32 = two.guest.producer().partitioner(Partitioner::Hash(KeyHash::Crc32)).build();

    let differs = |key: &String| {
        KeyHash::Crc32.partition(key.as_bytes(), 6) != KeyHash::Murmur2.partition(key.as_bytes(), 6)
    };
    for key in (0..20).map(|number| format!("key-{number}")).filter(differs) {
        let records = || [Record::new(key.clone(), "v")];
        by_crc32.send_if("keys", records(), Condition::no_record(&key)).await.expect("it holds");
        let refused = by_murmur2.send_if("keys", records(), Condition::no_record(&key)).await;
        assert!(refused.is_err_and(|error| error.to_string().contains("partitioner")), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn finding_a_repeat_in_another_partition_needs_only_the_permission_to_produce() {
    let rig = AdminAndGuest::start().await;
    let topic = NewTopic::new("ids").partitions(2).config("key.index.enable", "true");
    rig.admin.admin().create_topic(topic).await.expect("created");
    let send_to = async |client: &Client, partition: u32| {
        let partitioner = Partitioner::Custom(std::sync::Arc::new(move |_, _| partition));
        client.producer().partitioner(partitioner).build().send_once("ids", "id", Record::new("k", "v")).await
    };
    send_to(&rig.admin, 0).await.expect("stored");

    rig.grant(AclOperation::Consume, "ids").await;
    let refused = send_to(&rig.guest, 1).await.expect_err("it may only consume");
    assert_eq!(refused.code(), Some(ErrorCode::NotAuthorized), "{refused}");

    rig.admin.admin().remove_acl(AdminAndGuest::acl(AclOperation::Consume, "ids")).await.expect("removed");
    rig.grant(AclOperation::Produce, "ids").await;
    let repeat = send_to(&rig.guest, 1).await.expect("found");
    assert!(repeat.is_repeat() && repeat.partition.0 == 0, "{repeat:?}");
}
