//! Metadata with mirrors, for unit tests.

use std::sync::Arc;

use quire_engine::controller::image::Topic;
use quire_engine::controller::mirrors::{MirrorRequest, StartMirror};
use quire_engine::controller::{CreateTopic, Level, RegisterBroker, Request};

use crate::metadata_log::Metadata;
use crate::replication::tests::SharedMetadata;

impl SharedMetadata {
    /// A cluster of broker 0, which runs this version.
    pub(crate) fn with_current_broker() -> Arc<SharedMetadata> {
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

    pub(crate) fn start_mirror(&self, name: &str, partitions: u32) -> Arc<Topic> {
        let topic = CreateTopic { name: name.into(), partitions, ..CreateTopic::default() };
        let start = MirrorRequest::Start(StartMirror { topic, ..StartMirror::default() });
        self.apply_request(Request::Mirror(start)).expect("it starts");
        self.image().topic_named(name).expect("it exists").clone()
    }
}
