//! A user who may see one prefix sends every native request with random arguments, while hidden topics get other names.
//!
//! No response may have a hidden record, or a hidden name that the user has not sent. The requests are generated from `control.proto`,
//! so a new one is covered at once. `tests/kafka/run hidden-names` does the same for Kafka's protocol.

use anyhow::{Context, Result, bail, ensure};
use prost::Message;
use protox::prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};
use quire_broker::{Broker, Config};
use quire_protocol::acl::{AclBinding, Operation, ResourceType};
use quire_protocol::rng::SplitMix64;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::stream::Start;
use quire_protocol::{TopicId, TopicPartition};
use quire_test_support::eventually;

use crate::support::{RawClient, batch, expect_failure};

const ROUNDS: usize = 12;
const RECORD: &str = "hidden-record";
const DENIED: &str = "own.hidden-salaries";
const SET_ASIDE: &str = "own.hidden-aside";
const FOREIGN: &str = "hidden-payroll";
const HIDDEN: [&str; 6] = [DENIED, SET_ASIDE, FOREIGN, "hidden-renamed", "hidden-copy", "hidden-group"];
/// A near miss must not get "did you mean".
const KNOWN: [&str; 8] = [
    "own.orders",
    "own.billing",
    "own.billing",
    "anonymous",
    "",
    ".*",
    "own.hidden-salarie",
    "hidden-payrol",
];

struct Scene {
    admin: RawClient,
    user: RawClient,
    /// The first partition of every topic that there was.
    partitions: Vec<TopicPartition>,
    names: Vec<&'static str>,
    random: SplitMix64,
}

#[tokio::test(flavor = "multi_thread")]
async fn no_response_reveals_a_hidden_name_or_record() -> Result<()> {
    let seed = std::env::var("QUIRE_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let dir = tempfile::tempdir()?;
    let bucket = tempfile::tempdir()?;
    let mut config = Config::new(dir.path());
    let free = "127.0.0.1:0".parse()?;
    (config.network.listen, config.network.peer_listen, config.admin_listen) = (free, free, None);
    config.tls.anonymous = true;
    let url = bucket.path().display().to_string();
    config.archive.url = Some(url.parse().map_err(|error| anyhow::anyhow!("{error}"))?);
    let broker = Broker::from_config(config).await?;
    let admin = RawClient::connect(&broker).await?;
    let user = RawClient::connect_as(broker.address(), &broker.credentials().authority_pem, None).await?;
    user.rpc(request::Body::Hello(control::HelloRequest {
        version_min: 1,
        version_max: 1,
        ..Default::default()
    }))
    .await?;
    let mut scene =
        Scene { admin, user, partitions: Vec::new(), names: KNOWN.to_vec(), random: SplitMix64::new(seed) };

    let all = |resource_type, name| AclBinding::new("anonymous", Operation::All, resource_type, name);
    let grants = [ResourceType::Topic, ResourceType::Group, ResourceType::TransactionalId]
        .map(|kind| all(kind, "own.").prefixed());
    let bindings =
        grants.iter().chain(&[all(ResourceType::Topic, DENIED).denied()]).map(Into::into).collect();
    scene
        .administer(request::Body::ChangeAclBindings(control::ChangeAclBindingsRequest {
            bindings,
            remove: false,
        }))
        .await?;
    scene.administer(request::Body::EnableArchive(Default::default())).await?;

    scene.fill("own.orders").await?;
    let [denied, foreign, moved] =
        [scene.fill(DENIED).await?, scene.fill(FOREIGN).await?, scene.fill("own.moved").await?];
    scene.commit("hidden-group", foreign).await?;
    scene.restore_copy(&url).await?;
    for name in [DENIED, "own.moved"] {
        scene
            .administer(request::Body::DeleteTopic(control::DeleteTopicRequest { name: name.into() }))
            .await?;
    }
    scene.undelete(moved.topic, "hidden-renamed", None).await?;
    scene.send_all(&HIDDEN).await.with_context(|| format!("seed {seed}, after a restore and a renaming"))?;

    let newcomer = scene.fill(DENIED).await?;
    scene.undelete(denied.topic, DENIED, Some(SET_ASIDE)).await?;
    for partition in [denied, foreign, moved, newcomer] {
        let consumed = scene.user.consume(partition, Start::Beginning, 1 << 20).await?.1;
        for answer in [consumed, scene.user.produce(partition).await?.1] {
            let failure = format!("{:?}", expect_failure(answer)?);
            ensure!(!failure.contains("hidden"), "{failure}");
        }
    }
    scene.send_all(&HIDDEN).await.with_context(|| format!("seed {seed}, after a topic was set aside"))?;

    // A name that the user has guessed may come back, but its records may not.
    scene.names.extend(HIDDEN);
    scene.send_all(&[]).await.with_context(|| format!("seed {seed}, with guessed names"))
}

impl Scene {
    async fn administer(&self, request: request::Body) -> Result<response::Body> {
        match self.admin.rpc(request).await? {
            response::Body::Error(error) => bail!("{error:?}"),
            response => Ok(response),
        }
    }

    /// Creates a topic with a record, and gives the user's group an offset in it.
    async fn fill(&mut self, name: &str) -> Result<TopicPartition> {
        let partition = self
            .admin
            .create_topic(name, &[("remote.storage.enable", "true"), ("key.index.enable", "true")])
            .await?;
        let (mut stream, _) = self.admin.produce(partition).await?;
        stream.send.write_all(&batch(&[if HIDDEN.contains(&name) { RECORD } else { "own record" }])?).await?;
        stream.read_ack().await?;
        self.partitions.push(partition);
        self.commit("own.billing", partition).await.map(|()| partition)
    }

    async fn commit(&self, group: &str, partition: TopicPartition) -> Result<()> {
        let offset = control::CommittedOffset {
            topic_id: partition.topic.0.to_vec(),
            offset: 1,
            ..Default::default()
        };
        let reset =
            control::ResetOffsetsRequest { group: group.into(), offsets: vec![offset], ..Default::default() };
        eventually(async || self.administer(request::Body::ResetOffsets(reset.clone())).await.map(drop)).await
    }

    async fn restore_copy(&self, url: &str) -> Result<()> {
        let topic = Some(FOREIGN.to_owned());
        let new_name = Some("hidden-copy".to_owned());
        let restore =
            control::RestoreArchiveRequest { url: url.into(), topic, new_name, ..Default::default() };
        eventually(async || {
            self.administer(request::Body::CheckpointArchive(Default::default())).await?;
            match self.administer(request::Body::RestoreArchive(restore.clone())).await? {
                response::Body::RestoreArchive(report) if report.topics == 1 => Ok(()),
                other => bail!("{other:?}"),
            }
        })
        .await
    }

    async fn undelete(&self, id: TopicId, name: &str, set_aside_as: Option<&str>) -> Result<()> {
        let request = control::UndeleteTopicRequest {
            topic_id: id.0.to_vec(),
            name: name.into(),
            is_forced: set_aside_as.is_some(),
            set_aside_as: set_aside_as.map(str::to_owned),
        };
        self.administer(request::Body::UndeleteTopic(request)).await.map(drop)
    }

    async fn send_all(&mut self, hidden_names: &[&str]) -> Result<()> {
        let schemas = concat!(env!("CARGO_MANIFEST_DIR"), "/../protocol/proto");
        let pool = protox::Compiler::new([schemas])?.open_file("control.proto")?.descriptor_pool();
        let envelope = pool.get_message_by_name("quire.v1.Request").context("the schema has requests")?;
        let mut successes = 0;
        let mut leaks = Vec::new();
        for _ in 0..ROUNDS {
            for kind in envelope.fields() {
                let mut message = DynamicMessage::new(envelope.clone());
                message.set_field(&kind, self.generate_value(&kind));
                let request = message.transcode_to::<control::Request>()?.body.context("one kind is set")?;
                let response = control::Response { body: Some(self.user.rpc(request.clone()).await?) };
                successes += usize::from(!matches!(response.body, Some(response::Body::Error(_))));

                let text = String::from_utf8_lossy(&response.encode_to_vec()).into_owned();
                let leaked = hidden_names.iter().chain(&[RECORD]).find(|name| text.contains(**name));
                leaks.extend(leaked.map(|name| format!("{request:?} reveals {name}: {response:?}")));
            }
        }
        ensure!(leaks.is_empty(), "{}", leaks.join("\n"));
        ensure!(successes >= 10 * ROUNDS, "only {successes} requests had valid arguments");
        Ok(())
    }

    fn generate_message(&mut self, descriptor: MessageDescriptor) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for field in descriptor.fields().filter(|field| !field.is_map()) {
            // Most requests are valid with only their names and ids.
            let is_name = matches!(field.kind(), Kind::String | Kind::Bytes | Kind::Message(_));
            if self.random.below(10) < if is_name { 8 } else { 3 } {
                let value = self.generate_value(&field);
                message.set_field(&field, if field.is_list() { Value::List(vec![value]) } else { value });
            }
        }
        message
    }

    fn generate_value(&mut self, field: &FieldDescriptor) -> Value {
        let small = self.random.below(4);
        let id = self.partitions[self.random.below(self.partitions.len() as u64) as usize].topic;
        match field.kind() {
            Kind::Message(descriptor) => Value::Message(self.generate_message(descriptor)),
            // A purge takes an id in place of a name.
            Kind::String if self.random.below(8) == 0 => Value::String(id.to_string()),
            Kind::String => {
                Value::String(self.names[self.random.below(self.names.len() as u64) as usize].to_owned())
            }
            Kind::Bytes => Value::Bytes(id.0.to_vec().into()),
            Kind::Bool => Value::Bool(true),
            Kind::Enum(_) => Value::EnumNumber(small as i32),
            Kind::Uint32 | Kind::Fixed32 => Value::U32(small as u32),
            Kind::Uint64 | Kind::Fixed64 => Value::U64(small),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(small as i32),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(small as i64),
            Kind::Double => Value::F64(small as f64),
            Kind::Float => Value::F32(small as f32),
        }
    }
}
