//! An in-memory controller and small requests, for the tests of this crate and of the broker.

use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use quire_engine::SplitMix64;
use quire_engine::controller::image::Topic;
use quire_engine::controller::mirrors::{MirrorRequest, StartMirror};
use quire_engine::controller::{Controller, CreateTopic, Image, Level, RegisterBroker, Request, Response};
use quire_engine::machine::ReplicatedMachine;
use quire_engine::producer::UnknownProducerPolicy;
use quire_host::metadata_log::{Metadata, ProposeError, Quorum};
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record};
use quire_protocol::stream::Acks;
use quire_protocol::{BrokerId, Timestamp, TopicId};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};

use crate::handle::PartitionHandle;
use crate::request::ProduceRequest;
use crate::request::reply::ProduceReply;

/// An in-memory controller that never fails, with one image for all brokers.
#[derive(Debug)]
pub struct SharedMetadata {
    decider: Mutex<(Controller, SplitMix64)>,
    image: watch::Sender<Arc<Image>>,
    proposed: Mutex<Vec<Request>>,
}

impl SharedMetadata {
    /// Creates a controller without brokers or topics.
    pub fn new() -> Arc<SharedMetadata> {
        let controller = Controller::new();
        let image = watch::Sender::new(Arc::clone(controller.image()));
        Arc::new(SharedMetadata {
            decider: Mutex::new((controller, SplitMix64::new(7))),
            image,
            proposed: Mutex::default(),
        })
    }

    /// A cluster of broker 0, which runs this version.
    pub fn with_current_broker() -> Arc<SharedMetadata> {
        let metadata = SharedMetadata::new();
        let broker = RegisterBroker {
            cluster_id: "c".into(),
            incarnation: [1; 16],
            is_alone: true,
            level: Level::CURRENT,
            ..RegisterBroker::default()
        };
        metadata.apply_request(Request::RegisterBroker(broker)).expect("it registers");
        metadata
    }

    /// Creates a topic as a mirror.
    pub fn start_mirror(&self, name: &str, partitions: u32) -> Arc<Topic> {
        let topic = CreateTopic { name: name.into(), partitions, ..CreateTopic::default() };
        let start = MirrorRequest::Start(StartMirror { topic, ..StartMirror::default() });
        self.apply_request(Request::Mirror(start)).expect("it starts");
        self.image().topic_named(name).expect("it exists").clone()
    }

    /// Returns the brokers' requests, in order.
    pub fn proposals(&self) -> Vec<Request> {
        self.proposed.lock().expect("not poisoned").clone()
    }

    /// Registers and unfences a broker, and returns its epoch.
    pub fn register(&self, broker: RegisterBroker) -> u64 {
        let id = broker.broker;
        let Ok(Response::BrokerRegistered { epoch }) = self.apply_request(Request::RegisterBroker(broker))
        else {
            panic!("it is registered");
        };
        self.apply_request(Request::UnfenceBroker { broker: id, epoch }).expect("it is unfenced");
        epoch
    }

    /// Creates a topic, and returns its id.
    pub fn create_topic(&self, request: CreateTopic) -> TopicId {
        match self.apply_request(Request::CreateTopic(request)) {
            Ok(Response::Topic(topic)) => topic.id,
            other => panic!("{other:?}"),
        }
    }

    /// Decides and applies a request at once.
    pub fn apply_request(&self, request: Request) -> Result<Response, ProposeError> {
        let mut decider = self.decider.lock().expect("not poisoned");
        let (controller, random) = &mut *decider;
        let decision = controller.decide(Timestamp(1_000), random, request)?;
        for record in &decision.records {
            controller.apply(record).expect("it was just decided");
        }
        self.image.send_replace(Arc::clone(controller.image()));
        Ok(decision.response)
    }
}

impl Metadata for SharedMetadata {
    fn propose(&self, request: Request) -> BoxFuture<'static, Result<Response, ProposeError>> {
        self.proposed.lock().expect("not poisoned").push(request.clone());
        let result = self.apply_request(request);
        Box::pin(async move { result })
    }

    fn image(&self) -> Arc<Image> {
        self.image.borrow().clone()
    }

    fn quorum(&self) -> Quorum {
        Quorum::default()
    }

    fn changes(&self) -> watch::Receiver<Arc<Image>> {
        self.image.subscribe()
    }
}

/// Returns a broker's registration. Each `incarnation` stands for one process.
pub fn test_broker(id: u32, incarnation: u8) -> RegisterBroker {
    RegisterBroker {
        cluster_id: "c".to_owned(),
        broker: BrokerId(id),
        incarnation: [incarnation; 16],
        directory: [id as u8 + 1; 16],
        level: Level::CURRENT,
        ..RegisterBroker::default()
    }
}

/// Returns an uncompressed batch of one record.
pub fn test_batch(text: &str) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None);
    let record = Record { value: Some(text.to_owned().into()), ..Record::default() };
    builder.push(&record, Timestamp(1)).expect("a small record fits");
    Vec::from(builder.finish().expect("nothing to compress"))
}

/// Returns a request to append `batch` in the partition's current leader epoch.
pub fn produce_request(
    handle: &PartitionHandle,
    batch: &[u8],
    acks: Acks,
    permit: OwnedSemaphorePermit,
    reply: mpsc::Sender<ProduceReply>,
) -> ProduceRequest {
    ProduceRequest {
        header: BatchHeader::check(batch).expect("just built"),
        permit: permit.into(),
        batch: batch.into(),
        leader_epoch: handle.leader_epoch(),
        acks,
        unknown_producer: UnknownProducerPolicy::Reject,
        condition: None,
        enlisted: None,
        reply: reply.into(),
    }
}
