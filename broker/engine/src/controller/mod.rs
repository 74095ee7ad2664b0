//! The controller: the replicated state machine that owns the cluster's metadata.
//!
//! [`Controller::decide`](ReplicatedMachine::decide) turns a request into records and a response, based on applied
//! and pending state. The [`Image`] changes only by applying committed records.
//!
//! - [`image`] has the metadata, the records that change them, and their stored forms. It imports none of the other modules.
//! - [`brokers`], [`partitions`], [`topics`], [`access`], [`mirrors`] and [`archive`] decide the requests about their subjects.
//! - [`proposals`] runs the controller on a Raft log.

pub mod access;
pub mod archive;
pub mod brokers;
mod events;
mod features;
mod group_configs;
pub mod image;
pub mod mirrors;
pub mod partitions;
pub mod proposals;
mod refusal;
mod request;
pub mod topics;
pub mod wire;

use std::sync::Arc;

use quire_protocol::{Timestamp, TopicId, TopicPartition};

use crate::Random;
use crate::machine::{Decision, ReplicatedMachine};
pub use access::users::{check_name as check_user_name, check_outside_principal};
pub use access::{check_acl, check_acl_binding};
use access::{quotas, users};
use brokers::{marks, producers, removal};
pub use group_configs::ChangeGroupConfig;
pub use image::features::{Feature, Level};
pub use image::records::Record;
pub use image::settings::{ConfigNotes, TopicDefaults};
pub use image::{Conflict, Image};
use partitions::{in_sync, leadership, reassignment, throttles};
pub use refusal::Refusal;
pub use request::{AlterTopic, ChangeInSync, CreateTopic, Reassign, RegisterBroker, Request, Response};
pub use topics::check_name as check_topic_name;
use topics::soft_deletion::{self, DeletionRequest, make_room_for};
use topics::{restore, settings, undeletion};

/// The controller's state: the applied image, and the image once all pending records are committed.
#[derive(Debug, Clone, Default)]
pub struct Controller {
    applied: Arc<Image>,
    pending: Option<PendingImage>,
}

#[derive(Debug, Clone)]
struct PendingImage {
    image: Image,
    /// Records decided and not yet applied; never 0.
    records: usize,
}

impl Controller {
    /// Creates a controller with an empty image.
    pub fn new() -> Controller {
        Controller::default()
    }

    /// Creates a controller from a snapshot's image.
    pub fn with_image(image: Arc<Image>) -> Controller {
        Controller { applied: image, pending: None }
    }

    /// The image as of the last applied record.
    pub fn image(&self) -> &Arc<Image> {
        &self.applied
    }

    /// Returns the image including pending records, which decisions are based on.
    fn pending_image(&self) -> &Image {
        self.pending.as_ref().map_or(&*self.applied, |pending| &pending.image)
    }

    /// Adds records to the pending image, so that later decisions see them.
    fn add_pending(&mut self, records: &[Record]) {
        if records.is_empty() {
            return;
        }
        let pending = self
            .pending
            .get_or_insert_with(|| PendingImage { image: Image::clone(&self.applied), records: 0 });
        for record in records {
            pending.image.apply(record).expect("a record decided on an image fits that image");
        }
        pending.records += records.len();
    }

    fn topic_decision(
        &mut self,
        id: TopicId,
        records: Vec<Record>,
        validate_only: bool,
    ) -> Decision<Record, Response> {
        let after = self.pending_image().with_records(&records);
        let topic = after.topic(id).expect("the topic was found or created").clone();
        let records = if validate_only { Vec::new() } else { records };
        Decision { records, response: Response::Topic(topic) }
    }

    fn partition_decision(&self, id: TopicPartition, records: Vec<Record>) -> Decision<Record, Response> {
        let after = self.pending_image().with_records(&records);
        let state = after.partition(id).expect("the partition was found").clone();
        Decision { records, response: Response::Partition { id, state } }
    }

    fn decide_request(
        &mut self,
        now: Timestamp,
        random: &mut dyn Random,
        request: Request,
    ) -> Result<Decision<Record, Response>, Refusal> {
        let image = self.pending_image();
        match request {
            Request::RegisterBroker(request) => {
                let (epoch, records) = brokers::register(image, request)?;
                Ok(Decision { records, response: Response::BrokerRegistered { epoch } })
            }
            Request::FenceBroker { broker, epoch } => empty_response(brokers::fence(image, broker, epoch)?),
            Request::UnfenceBroker { broker, epoch } => {
                empty_response(brokers::unfence(image, broker, epoch)?)
            }
            Request::DrainBroker { broker, epoch } => {
                let (leaderships, records) = brokers::drain(image, broker, epoch)?;
                Ok(Decision { records, response: Response::Draining { leaderships } })
            }
            Request::RelieveBroker { broker, epoch } => {
                empty_response(brokers::demote_broker(image, broker, epoch)?)
            }
            Request::ReplaceUnreachable { broker, epoch } => {
                empty_response(brokers::replace_unreachable(image, broker, epoch)?)
            }
            Request::KeepDrained { broker, is_kept } => {
                empty_response(marks::keep_drained(image, broker, is_kept)?)
            }
            Request::MarkEmptied(brokers) => empty_response(marks::mark_emptied(image, brokers)?),
            Request::StoreEvent(event) => empty_response(events::store(image, now, event)),
            Request::DismissEvents(numbers) => empty_response(events::dismiss(image, numbers)),
            Request::MarkSlow { broker, epoch, is_slow } => {
                empty_response(brokers::mark_slow(image, broker, epoch, is_slow)?)
            }
            Request::RemoveBroker { broker } => {
                empty_response(removal::remove_broker(image, random, broker)?)
            }
            Request::ReportSuspect { broker, epoch, partition, leader_epoch, found_in } => {
                let report = brokers::SuspectReport { broker, epoch, partition, leader_epoch, found_in };
                empty_response(brokers::report_suspect(image, report)?)
            }
            Request::ChangeInSync(request) => {
                let id = request.partition;
                let records = in_sync::change_isr(image, request)?;
                Ok(self.partition_decision(id, records))
            }
            Request::Reassign(request) => {
                let id = request.partition;
                let records = reassignment::decide_request(image, request)?;
                Ok(self.partition_decision(id, records))
            }
            Request::ElectPreferred { partitions } => {
                let (elected, records) = leadership::elect_preferred(image, &partitions);
                Ok(Decision { records, response: Response::Elected { partitions: elected } })
            }
            Request::ElectUnclean { partition } => {
                let records = leadership::elect_unclean(image, partition)?;
                Ok(self.partition_decision(partition, records))
            }
            Request::ElectReplica { partition, leader, leader_epoch } => {
                let records = leadership::elect_replica(image, partition, leader, leader_epoch)?;
                Ok(self.partition_decision(partition, records))
            }
            Request::AllocateProducerIds { broker, epoch } => {
                let (first, record) = producers::allocate_ids(image, broker, epoch)?;
                let count = quire_protocol::limits::PRODUCER_ID_BLOCK;
                Ok(Decision { records: vec![record], response: Response::ProducerIds { first, count } })
            }
            Request::Mirror(request) => empty_response(mirrors::decide(image, now, random, request)?),
            Request::ReportMirrors(reports) => empty_response(mirrors::report(image, reports)?),
            Request::EnableArchive => empty_response(archive::enable(image)),
            Request::CommitArchiveHeads(proposals) => {
                empty_response(archive::commit_heads(image, proposals)?)
            }
            Request::TrimArchive { partition, leader_epoch, to } => {
                empty_response(archive::trim(image, partition, leader_epoch, to)?)
            }
            Request::CatalogStored { index, cuts, cut_time } => {
                empty_response(archive::store_catalog(image, index, cuts, cut_time)?)
            }
            Request::AnnounceLocalStart { partition, start } => {
                empty_response(archive::announce_local_start(image, partition, start))
            }
            Request::ArchiveRemoved { topic } => empty_response(archive::confirm_removal(image, topic)),
            Request::Restore(records) => empty_response(restore::decide(image, random, records)?),
            Request::AddAcl(acl) => empty_response(access::add_acl(image, acl)?),
            Request::RemoveAcl(acl) => empty_response(access::remove_acl(image, acl)?),
            Request::ChangeAcls(change) => empty_response(access::change_acls(image, change)?),
            Request::ChangeGroupConfig(change) => empty_response(group_configs::change(image, change)?),
            Request::PrepareDeadLetters { group, origin } => empty_response(
                make_room_for(image, |image| {
                    Ok(((), topics::dead_letters::prepare(image, now, random, &group, &origin)?))
                })?
                .1,
            ),
            Request::PrepareRetries { group, origins, creator } => {
                let retries =
                    topics::dead_letters::Retries { group: &group, origins: &origins, creator: &creator };
                let prepare = |image: &Image| Ok(((), retries.prepare(image, now, random)?));
                empty_response(make_room_for(image, prepare)?.1)
            }
            Request::ChangeQuotas(changes) => empty_response(quotas::change(image, changes)?),
            Request::IssueToken { hash, expires_at, issuer } => {
                empty_response(access::tokens::issue(image, now, hash, expires_at, issuer)?)
            }
            Request::WithdrawToken { hash } => empty_response(access::tokens::withdraw(image, hash)),
            Request::RedeemToken { hash, redeemer } => {
                let (broker, records) = access::tokens::redeem(image, now, hash, redeemer)?;
                Ok(Decision { records, response: Response::TokenRedeemed { broker } })
            }
            Request::SetAuthority { sealed } => empty_response(access::set_authority(image, sealed)?),
            Request::Login(request) => empty_response(users::decide_login(image, now, request)?),
            Request::RevokeCertificate { serial } => {
                empty_response(access::revoke_certificate(image, serial)?)
            }
            Request::CreateTopic(request) => {
                let validate_only = request.validate_only;
                let (id, records) =
                    make_room_for(image, |image| topics::create(image, now, random, request.clone(), None))?;
                Ok(self.topic_decision(id, records, validate_only))
            }
            Request::AlterTopic(request) => {
                let (id, records) =
                    make_room_for(image, |image| topics::alter(image, random, request.clone(), None))?;
                Ok(self.topic_decision(id, records, false))
            }
            Request::CreateTopicOn { topic, replicas } => {
                let validate_only = topic.validate_only;
                let (id, records) = make_room_for(image, |image| {
                    topics::create(image, now, random, topic.clone(), Some(&replicas))
                })?;
                Ok(self.topic_decision(id, records, validate_only))
            }
            Request::AddPartitionsOn { name, partitions, replicas } => {
                let request = AlterTopic { name, partitions: Some(partitions), ..AlterTopic::default() };
                let (id, records) = make_room_for(image, |image| {
                    topics::alter(image, random, request.clone(), Some(&replicas))
                })?;
                Ok(self.topic_decision(id, records, false))
            }
            Request::ChangeTopicDefaults { set, unset } => {
                empty_response(settings::change_defaults(image, set, &unset)?)
            }
            Request::ChangeThrottles(request) => empty_response(throttles::change(image, request)?),
            Request::RaiseLevel { level } => empty_response(features::raise_level(image, level)?),
            Request::Keys(request) => {
                empty_response(Vec::from_iter(topics::keys::decide(image, now, &request)))
            }
            Request::DeleteTopic { name } => {
                let (id, record) = topics::delete(image, now, &name)?;
                Ok(Decision { records: vec![record], response: Response::TopicDeleted { id } })
            }
            Request::Deletion(DeletionRequest::SoftDelete { name, id, keep_for, size }) => {
                let (id, records) = soft_deletion::soft_delete(image, now, &name, id, keep_for, size)?;
                Ok(Decision { records, response: Response::TopicDeleted { id } })
            }
            Request::Deletion(DeletionRequest::Undelete(request)) => {
                let id = request.id;
                let records = undeletion::undelete(image, now, random, request)?;
                Ok(self.topic_decision(id, records, false))
            }
            Request::Deletion(DeletionRequest::Expire(ids)) => {
                empty_response(soft_deletion::expire(image, ids))
            }
            Request::Deletion(DeletionRequest::Purge(ids)) => {
                empty_response(soft_deletion::purge(image, ids)?)
            }
            Request::ConfirmTopicDeletion { id, broker } => {
                let records = topics::confirm_deletion(image, id, broker).into_iter().collect();
                Ok(Decision { records, response: Response::DeletionConfirmed })
            }
            Request::HoldTopic { id, broker, partitions, missing } => {
                let records =
                    topics::record_logs_on_disk(image, id, broker, partitions, missing).into_iter().collect();
                Ok(Decision { records, response: Response::TopicHeld })
            }
        }
    }
}

fn empty_response(records: Vec<Record>) -> Result<Decision<Record, Response>, Refusal> {
    Ok(Decision { records, response: Response::Done })
}

impl ReplicatedMachine for Controller {
    type Request = Request;
    type Response = Response;
    type Record = Record;
    type Refusal = Refusal;
    type Conflict = Conflict;

    fn decide(
        &mut self,
        now: Timestamp,
        random: &mut dyn Random,
        request: Request,
    ) -> Result<Decision<Record, Response>, Refusal> {
        let mut decision = self.decide_request(now, random, request)?;
        let elected = events::elected_uncleanly(self.pending_image(), &decision.records);
        self.add_pending(&decision.records);

        for broker in elected {
            let image = self.pending_image();
            let stored = events::store(image, now, image.unclean_election_event(broker));
            self.add_pending(&stored);
            decision.records.extend(stored);
        }
        Ok(decision)
    }

    fn apply(&mut self, record: &Record) -> Result<(), Conflict> {
        Arc::make_mut(&mut self.applied).apply(record)?;
        if let Some(pending) = &mut self.pending {
            pending.records -= 1;
            if pending.records == 0 {
                assert!(pending.image == *self.applied, "the applied image equals the decided one");
                self.pending = None;
            }
        }
        Ok(())
    }

    fn discard_pending(&mut self) {
        self.pending = None;
    }
}
