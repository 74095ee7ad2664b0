//! Describes changes for the audit log.
//!
//! The matches are exhaustive, so a new request does not compile until it is described. Each detail is picked by name, and none comes
//! from `Debug`, so credentials, keys and the whole hashes of tokens stay out.

use std::collections::BTreeMap;

use quire_engine::controller::image::acls::{Acl, AclChange, Role};
use quire_engine::controller::image::logins::{LoginRequest, ScramMechanism, UserChange};
use quire_engine::controller::image::tokens::token_id;
use quire_engine::controller::mirrors::MirrorRequest;
use quire_engine::controller::partitions::throttles::ChangeThrottles;
use quire_engine::controller::topics::soft_deletion::DeletionRequest;
use quire_engine::controller::topics::undeletion::Undelete;
use quire_engine::controller::{AlterTopic, CreateTopic, Image, Reassign, Request, TopicDefaults};
use quire_engine::group::ShareRequest;
use quire_engine::group::request::{
    self as group, CommitOutcome, DeleteOutcome, HoldAction, HoldRequest, OffsetChange, OffsetToCommit,
    TransactionalCommit,
};
use quire_protocol::acl::AclBinding;
use quire_protocol::quota::{CLIENT_KEYS_WITHOUT_EFFECT, IP_KEY, QuotaChange, QuotaKind};
use quire_protocol::topic_config;
use quire_protocol::topic_config::kafka::REQUESTED;
use quire_protocol::{BrokerId, TopicPartition};
use quire_services::audit::{Event, Kind};
use serde_json::{Value, json};

use crate::context::Context;
use crate::login::scram_name;

/// Returns the events of a client's request to the controller: one for each permission or quota entity, otherwise at most one.
pub(super) fn of_metadata(image: &Image, request: &Request) -> Vec<Event> {
    let on_broker = |action, broker: &BrokerId| Event::change(action).on(&broker.to_string());
    vec![match request {
        Request::CreateTopic(topic) | Request::CreateTopicOn { topic, .. } if topic.validate_only => {
            return Vec::new();
        }
        Request::CreateTopic(topic) => topic_creation(topic),
        Request::CreateTopicOn { topic, replicas } => with_assignment(topic_creation(topic), replicas),
        Request::AlterTopic(AlterTopic { name, partitions, set_config, unset_config, .. }) => {
            let event = Event::change("topic.alter").on(name).with_detail("partitions", *partitions);
            with_settings(event, set_config, unset_config)
        }
        Request::AddPartitionsOn { name, partitions, replicas } => with_assignment(
            Event::change("topic.alter").on(name).with_detail("partitions", *partitions),
            replicas,
        ),
        Request::Mirror(MirrorRequest::Start(start)) => Event::change("mirror.start")
            .on(&start.topic.name)
            .with_detail("source", &*start.source)
            .with_detail("partitions", start.topic.partitions)
            .with_detail("replicas", start.topic.replicas)
            .with_detail("accept_gap", start.accepts_gaps),
        Request::Mirror(MirrorRequest::BeginReturn(start) | MirrorRequest::FinishReturn { start, .. }) => {
            Event::change("mirror.return")
                .on(&start.topic.name)
                .with_detail("source", &*start.source)
                .with_detail(
                    "truncate",
                    matches!(request, Request::Mirror(MirrorRequest::FinishReturn { .. })),
                )
        }
        Request::Mirror(MirrorRequest::Follow(selection)) => Event::change("mirror.follow")
            .on(&selection.source)
            .with_detail("prefix", &*selection.prefix)
            .with_detail("follow", true),
        Request::Mirror(MirrorRequest::Unfollow { source, prefix }) => Event::change("mirror.follow")
            .on(source)
            .with_detail("prefix", prefix.as_str())
            .with_detail("follow", false),
        Request::Mirror(MirrorRequest::Promote { topics, is_forced, keeps_all }) => {
            let event = |name| {
                let event = Event::change("mirror.promote").on(name).with_detail("force", *is_forced);
                event.with_detail("keep_all", keeps_all.then_some(true))
            };
            return topics.iter().filter_map(|(id, _)| Some(event(&*image.topic(*id)?.name))).collect();
        }
        Request::EnableArchive => Event::change("archive.enable"),
        Request::DeleteTopic { name } | Request::Deletion(DeletionRequest::SoftDelete { name, .. }) => {
            Event::change("topic.delete").on(name)
        }
        Request::Deletion(DeletionRequest::Undelete(Undelete { id, name, set_aside, .. })) => {
            Event::change("topic.undelete")
                .on(name)
                .with_detail(
                    "set_aside_as",
                    image.topic_named(name).and(set_aside.as_ref()).map(|aside| &*aside.name),
                )
                .with_detail("deleted_as", image.replicated_topic(*id).map(|topic| &*topic.name))
        }
        // The handler records the name, which the metadata may no longer have.
        Request::Deletion(DeletionRequest::Purge(_)) => return Vec::new(),
        Request::Reassign(Reassign { partition, replicas }) => match replicas {
            Some(replicas) => on_partition("topic.reassign", image, *partition)
                .with_detail("replicas", encode_ids(replicas)),
            None => on_partition("topic.reassign", image, *partition).with_detail("cancel", true),
        },
        Request::ElectPreferred { partitions } => Event::change("cluster.elect")
            .with_list("partitions", partitions.iter().map(|id| image.partition_name(*id))),
        Request::ElectUnclean { partition } => on_partition("topic.elect-unclean", image, *partition),
        Request::ElectReplica { partition, leader, .. } => {
            on_partition("topic.elect-unclean", image, *partition).with_detail("leader", leader.0)
        }
        Request::ChangeTopicDefaults { set, unset } => {
            with_settings(Event::change("cluster.defaults"), set, unset)
        }
        Request::ChangeThrottles(ChangeThrottles { broker, set, unset }) => Event::change("cluster.throttle")
            .with_detail("broker", broker.map(|id| id.0))
            .with_list("set", set.iter().map(|(name, rate)| format!("{name}={rate}")))
            .with_list("unset", unset.iter().map(String::as_str)),
        // The handler proposes only known names with valid values.
        Request::ChangeGroupConfig(change) => Event::change("group.config")
            .on(&change.group)
            .with_detail("set", json!(change.set))
            .with_list("unset", change.unset.iter().map(String::as_str)),
        Request::RaiseLevel { level } => Event::change("cluster.raise-level").with_detail("level", level.0),
        Request::DrainBroker { broker, .. } => on_broker("broker.drain", broker),
        Request::UnfenceBroker { broker, .. } => on_broker("broker.undrain", broker),
        Request::KeepDrained { broker, is_kept } => {
            on_broker("broker.mark", broker).with_detail("keep_drained", *is_kept)
        }
        Request::MarkEmptied(brokers) => {
            Event::change("cluster.rebalance").with_list("without", brokers.iter().map(BrokerId::to_string))
        }
        Request::DismissEvents(numbers) => {
            let dismissed = image.events().iter().filter(|event| numbers.contains(&event.number));
            Event::change("cluster.dismiss")
                .with_list("events", dismissed.map(|event| format!("{} {}", event.number, event.check)))
        }
        Request::RemoveBroker { broker } => on_broker("broker.remove", broker),
        Request::AddAcl(acl) => role_change("acl.add", acl),
        Request::RemoveAcl(acl) => role_change("acl.remove", acl),
        Request::ChangeAcls(AclChange { add, remove, remove_roles }) => {
            let roles = remove_roles.iter().map(|acl| role_change("acl.remove", acl));
            let removed = remove.iter().map(|entry| binding_change("acl.remove", entry));
            return roles
                .chain(removed)
                .chain(add.iter().map(|entry| binding_change("acl.add", entry)))
                .collect();
        }
        Request::ChangeQuotas(changes) => return changes.iter().map(quota_change).collect(),
        Request::Login(LoginRequest::User(name, change)) => {
            return Vec::from_iter(user_change(image, name, change));
        }
        Request::WithdrawToken { hash } => {
            let issuer =
                image.tokens().find(|(known, _)| *known == hash).and_then(|(_, token)| token.issuer.as_ref());
            Event::change("token.withdraw")
                .on(&token_id(hash))
                .with_detail("issuer", issuer.map(|it| &*it.principal))
        }
        // `cluster` builds these from secrets. Their handlers record them.
        Request::Login(
            LoginRequest::BeginRotation(_) | LoginRequest::SwitchAuthority | LoginRequest::EndRotation,
        )
        | Request::IssueToken { .. }
        | Request::RedeemToken { .. } => return Vec::new(),
        // Only brokers send these.
        Request::RegisterBroker(_)
        | Request::SetAuthority { .. }
        | Request::RevokeCertificate { .. }
        | Request::FenceBroker { .. }
        | Request::RelieveBroker { .. }
        | Request::ReplaceUnreachable { .. }
        | Request::StoreEvent(_)
        | Request::MarkSlow { .. }
        | Request::Mirror(MirrorRequest::AddPartitions { .. } | MirrorRequest::FollowSettings { .. })
        | Request::Mirror(MirrorRequest::StorePoints(_) | MirrorRequest::OffsetsSet(_))
        | Request::Mirror(MirrorRequest::FollowCreation(_) | MirrorRequest::FollowDeletion { .. })
        | Request::Mirror(MirrorRequest::FollowUndeletion(_) | MirrorRequest::NoteCopies(_))
        | Request::Mirror(MirrorRequest::CopyGroupSettings { .. })
        | Request::ReportMirrors(_)
        | Request::CommitArchiveHeads(_)
        | Request::TrimArchive { .. }
        | Request::AnnounceLocalStart { .. }
        | Request::CatalogStored { .. }
        | Request::ArchiveRemoved { .. }
        | Request::PrepareDeadLetters { .. }
        | Request::PrepareRetries { .. }
        | Request::Deletion(DeletionRequest::Expire(_))
        | Request::ChangeInSync(_)
        | Request::Keys(_)
        | Request::Restore(_)
        | Request::ReportSuspect { .. }
        | Request::AllocateProducerIds { .. }
        | Request::ConfirmTopicDeletion { .. }
        | Request::HoldTopic { .. } => return Vec::new(),
    }]
}

/// Returns the event of a request that changes a group from outside.
pub(super) fn of_group(context: &Context, request: &group::Request) -> Option<Event> {
    match request {
        group::Request::Commit(commit)
        | group::Request::CommitInTransaction(TransactionalCommit { commit, .. })
            if commit.sender.is_none() =>
        {
            let event = Event::new(Kind::Commit, "group.commit").on(&commit.group);
            Some(with_offsets(event, &context.image(), &commit.offsets))
        }
        group::Request::ResetOffsets(reset) => {
            let image = context.image();
            let event = with_offsets(Event::change("group.reset").on(&reset.group), &image, &reset.offsets);
            Some(event.with_list("deleted", reset.forget.iter().map(|id| image.partition_name(*id))))
        }
        group::Request::Hold(HoldRequest { group, action, .. }) => Some(match action {
            HoldAction::Pause => Event::change("group.pause").on(group),
            HoldAction::Resume => Event::change("group.resume").on(group),
            HoldAction::CancelReset { .. } => {
                Event::change("group.resume").on(group).with_detail("cancels_reset", true)
            }
            HoldAction::Reset { offsets, forget, .. } => {
                let (event, image) =
                    (Event::change("group.reset").on(group).with_detail("live", true), context.image());
                with_offsets(event, &image, offsets)
                    .with_list("deleted", forget.iter().map(|id| image.partition_name(*id)))
            }
        }),
        group::Request::DeleteOffsets(delete) => {
            let (event, image) = (Event::change("group.delete-offsets").on(&delete.group), context.image());
            Some(event.with_list("partitions", delete.partitions.iter().map(|id| image.partition_name(*id))))
        }
        group::Request::Share(ShareRequest::Reset { group, starts, forget, .. }) => {
            let image = context.image();
            let starts = starts
                .iter()
                .map(|(id, start)| json!({"partition": image.partition_name(*id), "offset": start.0}));
            let event = Event::change("group.reset").on(group).with_list("offsets", starts);
            Some(event.with_list("deleted", forget.iter().map(|id| image.partition_name(*id))))
        }
        group::Request::Share(ShareRequest::DeleteOffsets { group, topics, .. }) => {
            let (event, image) = (Event::change("group.delete-offsets").on(group), context.image());
            let names: Vec<_> =
                topics.iter().filter_map(|id| Some(image.topic(*id)?.name.to_string())).collect();
            Some(event.with_list("topics", names))
        }
        group::Request::DismissLosses { group, partitions, .. } => {
            let image = context.image();
            let names = partitions.iter().map(|id| image.partition_name(*id));
            Some(Event::change("group.dismiss").on(group).with_list("partitions", names))
        }
        group::Request::DeleteGroup { group } => Some(Event::change("group.delete").on(group)),
        group::Request::Commit(_)
        | group::Request::Heartbeat(_)
        | group::Request::Share(
            ShareRequest::Load { .. }
            | ShareRequest::Write { .. }
            | ShareRequest::Check { .. }
            | ShareRequest::Start { .. }
            | ShareRequest::Offsets { .. },
        )
        | group::Request::Disconnected(_)
        | group::Request::Report { .. }
        | group::Request::Rematch(_)
        | group::Request::CheckMember { .. }
        | group::Request::Classic(_)
        | group::Request::FetchOffsets(_)
        | group::Request::FetchStableOffsets(_)
        | group::Request::CommitInTransaction(_)
        | group::Request::WriteMarker { .. }
        | group::Request::CopyOffsets(_)
        | group::Request::RestoreOffsets { .. }
        | group::Request::Describe { .. }
        | group::Request::List => None,
    }
}

/// Lists the partitions whose offsets a successful request did not change.
pub(super) fn with_unchanged(event: Event, image: &Image, response: &group::Response) -> Event {
    match response {
        group::Response::Commit(outcomes) => {
            let is_stored = |it| matches!(it, CommitOutcome::Accepted | CommitOutcome::Rewound { .. });
            let rejected = outcomes.iter().filter(|(_, outcome)| !is_stored(*outcome));
            event.with_list("unchanged", rejected.map(|(id, _)| image.partition_name(*id)))
        }
        group::Response::OffsetsDeleted(outcomes) => {
            let kept = outcomes.iter().filter(|(_, outcome)| *outcome != DeleteOutcome::Deleted);
            event.with_list("unchanged", kept.map(|(id, _)| image.partition_name(*id)))
        }
        _ => event,
    }
}

fn topic_creation(topic: &CreateTopic) -> Event {
    let event = Event::change("topic.create").on(&topic.name).with_detail("partitions", topic.partitions);
    with_settings(event.with_detail("replicas", topic.replicas), &topic.config, &[])
}

fn on_partition(action: &'static str, image: &Image, id: TopicPartition) -> Event {
    let topic = image.topic(id.topic).map_or_else(|| id.topic.to_string(), |topic| topic.name.to_string());
    Event::change(action).on(&topic).with_detail("partition", id.partition.0)
}

fn with_assignment(event: Event, replicas: &[Vec<BrokerId>]) -> Event {
    event.with_list("assignment", replicas.iter().map(|replicas| encode_ids(replicas)))
}

fn encode_ids(brokers: &[BrokerId]) -> Value {
    brokers.iter().map(|id| id.0).collect()
}

/// Omits unknown settings. The controller rejects them, and they may be a client's settings with its password.
fn with_settings(event: Event, set: &BTreeMap<String, String>, unset: &[String]) -> Event {
    let set = set.iter().filter_map(|(name, value)| Some((known_setting(name)?, value.as_str())));
    event
        .with_detail("set", set.collect::<Value>())
        .with_list("unset", unset.iter().filter_map(|name| known_setting(name)))
}

fn known_setting(name: &str) -> Option<&str> {
    let name = name.strip_suffix(REQUESTED).unwrap_or(name);
    let is_known = topic_config::find(name).is_some()
        || [TopicDefaults::PARTITIONS, TopicDefaults::REPLICAS].contains(&name);
    is_known.then_some(name)
}

/// Omits the text that a client may commit beside an offset.
fn with_offsets(event: Event, image: &Image, offsets: &[OffsetToCommit]) -> Event {
    let described = offsets.iter().map(|it| {
        let offset = match it.change {
            OffsetChange::Set | OffsetChange::Reset | OffsetChange::Replace { .. } => json!(it.offset.0),
            OffsetChange::SetNegative(number) => json!(number),
            OffsetChange::Remove => Value::Null,
        };
        json!({"partition": image.partition_name(it.partition), "offset": offset})
    });
    event.with_list("offsets", described)
}

fn role_change(action: &'static str, acl: &Acl) -> Event {
    let role = match acl.operation {
        Role::Produce => "produce",
        Role::Consume => "consume",
        Role::Join => "join",
        Role::Manage => "manage",
        Role::Administer => "administer",
    };
    Event::change(action)
        .on(&acl.principal)
        .with_detail("role", role)
        .with_detail("prefix", acl.prefix.as_str())
}

fn binding_change(action: &'static str, entry: &AclBinding) -> Event {
    let other_type = Some(entry.principal_type.as_str()).filter(|it| *it != AclBinding::USER_TYPE);
    Event::change(action)
        .on(&entry.principal)
        .with_detail("principal_type", other_type)
        .with_detail("permission", entry.permission.name())
        .with_detail("operation", entry.operation.name())
        .with_detail("resource_type", entry.resource_type.name())
        .with_detail("pattern_type", entry.pattern_type.name())
        .with_detail("name", entry.name.as_str())
        .with_detail("host", entry.has_host().then_some(entry.host.as_str()))
}

/// Omits unknown keys, as [`with_settings`] does.
fn quota_change(change: &QuotaChange) -> Event {
    let is_known = |key: &str| {
        QuotaKind::from_key(key).is_some() || CLIENT_KEYS_WITHOUT_EFFECT.contains(&key) || key == IP_KEY
    };
    let set =
        change.set.iter().filter(|(key, _)| is_known(key)).map(|(key, value)| (key.as_str(), value.as_f64()));
    Event::change("quota.alter")
        .on(&change.entity.to_string())
        .with_detail("set", set.collect::<Value>())
        .with_list("unset", change.unset.iter().map(String::as_str).filter(|key| is_known(key)))
}

fn user_change(image: &Image, name: &str, change: &UserChange) -> Option<Event> {
    let with_mechanism = |action, mechanism: &ScramMechanism| {
        Event::change(action).with_detail("mechanism", scram_name(*mechanism))
    };
    let event = match change {
        UserChange::Create(issued) => {
            Event::change("user.create").with_detail("expires_at", issued.expires_at.0)
        }
        UserChange::Certify(issued) => {
            Event::change("user.certify").with_detail("expires_at", issued.expires_at.0)
        }
        UserChange::SetPassword(_) => Event::change("user.set-password"),
        UserChange::SetCredential(mechanism, ..) => with_mechanism("user.set-password", mechanism),
        UserChange::DeleteCredential(mechanism) => with_mechanism("user.delete-password", mechanism),
        UserChange::RotatePassword(_, keep_old) => {
            Event::change("user.set-password").with_detail("keep_old_seconds", keep_old.as_secs())
        }
        UserChange::Revoke(_) | UserChange::RevokePrincipal(_) => Event::change("user.revoke"),
        UserChange::Reserve(_) => Event::change("user.reserve"),
        UserChange::Delete => Event::change("user.delete"),
        UserChange::Seen => return None,
    };
    let gives_credential = matches!(
        change,
        UserChange::Certify(_)
            | UserChange::SetPassword(_)
            | UserChange::SetCredential(..)
            | UserChange::RotatePassword(..)
    );
    let was_revoked = image.logins().user(name).is_some_and(|user| user.is_revoked());
    Some(event.on(name).with_detail("lifts_revocation", (gives_credential && was_revoked).then_some(true)))
}
