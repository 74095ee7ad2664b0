//! A raw client of the native protocol, which can also send invalid messages.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use prost::Message;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{Connection, Endpoint, RecvStream, SendStream};
use quire_broker::{Broker, ClientCredentials};
use quire_protocol::batch::{BatchBuilder, Compression, Record};
use quire_protocol::frame::{FrameHeader, FrameSeed};
use quire_protocol::rpc::control::{CreateTopicRequest, HelloRequest, Request, Response, request, response};
use quire_protocol::stream::{
    ALPN_CLIENT, Acks, Answer, ConsumeHeader, Failure, Frames, Opened, ProduceHeader, Start, StreamKind,
};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};
use quire_storage::disk::{Disk, DiskFile, OpenMode, OsDisk};
use quire_test_support::wait_until;
use rustls::RootCertStore;
use rustls::crypto::aws_lc_rs;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// Ends a wait before the broker's timers of 30 s can. A wait that only guards against a hang takes `HANG_TIMEOUT`.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// A broker on loopback, with its temporary data directory.
pub struct TestBroker {
    pub broker: Broker,
    pub dir: tempfile::TempDir,
}

pub async fn start() -> Result<TestBroker> {
    let dir = tempfile::tempdir()?;
    let broker = Broker::builder().data_dir(dir.path()).shards(1).start().await?;
    Ok(TestBroker { broker, dir })
}

/// Starts a broker and connects an administrator.
pub async fn start_connected() -> Result<(TestBroker, RawClient)> {
    let started = start().await?;
    let client = RawClient::connect(&started.broker).await?;
    Ok((started, client))
}

/// Like [`start_connected`], but also creates the topic `flights` with one partition.
pub async fn start_with_topic() -> Result<(TestBroker, RawClient, TopicPartition)> {
    let (started, client) = start_connected().await?;
    let partition = client.create_topic("flights", &[]).await?;
    Ok((started, client, partition))
}

/// A native connection without the client library.
pub struct RawClient {
    pub connection: Connection,
}

impl RawClient {
    pub async fn connect(broker: &Broker) -> Result<RawClient> {
        RawClient::connect_at(broker.address(), broker).await
    }

    /// Connects through another address, such as a relay's.
    pub async fn connect_at(address: SocketAddr, broker: &Broker) -> Result<RawClient> {
        let client = RawClient::connect_without_hello(address, &broker.credentials()).await?;
        let hello = HelloRequest { version_min: 1, version_max: 1, ..HelloRequest::default() };
        match client.rpc(request::Body::Hello(hello)).await? {
            response::Body::Hello(_) => Ok(client),
            other => bail!("unexpected response {other:?}"),
        }
    }

    /// Connects without the hello exchange.
    pub async fn connect_without_hello(
        address: SocketAddr,
        credentials: &ClientCredentials,
    ) -> Result<RawClient> {
        let identity = Some((credentials.certificate_pem.as_str(), credentials.key_pem.as_str()));
        RawClient::connect_as(address, &credentials.authority_pem, identity).await
    }

    pub async fn connect_as(
        address: SocketAddr,
        authority_pem: &str,
        identity: Option<(&str, &str)>,
    ) -> Result<RawClient> {
        let mut endpoint = Endpoint::client("127.0.0.1:0".parse()?)?;
        endpoint.set_default_client_config(client_config(authority_pem, identity)?);
        let connection = tokio::time::timeout(TIMEOUT, endpoint.connect(address, "localhost")?).await??;
        Ok(RawClient { connection })
    }

    /// Sends one control request on its own stream.
    pub async fn rpc(&self, body: request::Body) -> Result<response::Body> {
        let bytes = Request { body: Some(body) }.encode_to_vec();
        let mut message = StreamKind::Rpc.prefix().to_vec();
        message.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        message.extend_from_slice(&bytes);
        self.rpc_bytes(&message).await
    }

    /// Sends a request that must fail, and returns the error code.
    pub async fn rpc_error(&self, body: request::Body) -> Result<ErrorCode> {
        error_code(self.rpc(body).await?)
    }

    /// Sends arbitrary bytes on a stream, and reads a control response.
    pub async fn rpc_bytes(&self, bytes: &[u8]) -> Result<response::Body> {
        let (mut send, mut recv) = self.connection.open_bi().await?;
        send.write_all(bytes).await?;
        let answered = tokio::time::timeout(TIMEOUT, read_response(&mut recv)).await?;
        answered?.body.context("a response has a body")
    }

    pub async fn create_topic(&self, name: &str, config: &[(&str, &str)]) -> Result<TopicPartition> {
        let config = config.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let create =
            CreateTopicRequest { name: name.to_owned(), partitions: 1, config, ..Default::default() };
        let response = self.rpc(request::Body::CreateTopic(create)).await?;
        let response::Body::CreateTopic(created) = response else {
            bail!("unexpected response {response:?}")
        };
        let topic = created.topic.context("a topic")?;
        let topic = TopicId::from_slice(&topic.id).context("an id")?;
        Ok(TopicPartition { topic, partition: PartitionIndex(0) })
    }

    /// The controller adds voters in the background. With only two, the loss of either ends the quorum.
    pub async fn wait_until_any_broker_may_stop(&self) -> Result<()> {
        wait_until("all brokers vote and are in sync", async || {
            let checked = self.rpc(request::Body::CheckInSync(Default::default())).await?;
            let is_ready =
                matches!(checked, response::Body::CheckInSync(check) if check.waiting_for.is_none());
            Ok(is_ready.then_some(()))
        })
        .await
    }

    /// Opens a produce stream and reads the first response.
    pub async fn produce(&self, partition: TopicPartition) -> Result<(Stream, Answer)> {
        let mut bytes = StreamKind::Produce.prefix().to_vec();
        ProduceHeader {
            partition,
            leader_epoch: self.leader_epoch(partition).await?,
            acks: Acks::All,
            producer: None,
        }
        .encode(&mut bytes);
        self.open(&bytes).await
    }

    /// Opens a consume stream and reads the first response.
    pub async fn consume(
        &self,
        partition: TopicPartition,
        start: Start,
        credit: u64,
    ) -> Result<(Stream, Answer)> {
        let header = ConsumeHeader { partition, start, credit, isolation: IsolationLevel::ReadCommitted };
        let mut bytes = StreamKind::Consume.prefix().to_vec();
        header.encode(&mut bytes);
        self.open(&bytes).await
    }

    /// Opens a stream, sends `bytes` and reads the first response.
    pub async fn open(&self, bytes: &[u8]) -> Result<(Stream, Answer)> {
        let (mut send, recv) = self.connection.open_bi().await?;
        send.write_all(bytes).await?;
        let mut stream = Stream { send, recv };
        let answer = stream.next_response().await?;
        Ok((stream, answer))
    }

    async fn leader_epoch(&self, partition: TopicPartition) -> Result<LeaderEpoch> {
        let (_stream, opened) = self.consume(partition, Start::End, 0).await?;
        match opened {
            Answer::Opened(Opened { leader_epoch, .. }) => Ok(leader_epoch),
            // The test gets the same error on the stream that it meant to open.
            _ => Ok(LeaderEpoch(0)),
        }
    }
}

/// A produce or consume stream.
pub struct Stream {
    pub send: SendStream,
    pub recv: RecvStream,
}

impl Stream {
    pub async fn next_response(&mut self) -> Result<Answer> {
        loop {
            match tokio::time::timeout(TIMEOUT, self.read_answer()).await.context("no answer came")?? {
                // It only repeats the commands of the failure that follows.
                Answer::Advice(_) => {}
                answer => return Ok(answer),
            }
        }
    }

    async fn read_answer(&mut self) -> Result<Answer> {
        let mut tag = [0];
        self.recv.read_exact(&mut tag).await?;
        let mut body = vec![0; Answer::body_len(tag[0])?];
        self.recv.read_exact(&mut body).await?;
        let mut text = vec![0; Answer::text_len(tag[0], &body)?];
        self.recv.read_exact(&mut text).await?;
        Ok(Answer::decode(tag[0], &body, &text)?)
    }

    /// Reads and verifies the announced frames, and returns their headers.
    pub async fn read_frames(
        &mut self,
        partition: TopicPartition,
        announced: Frames,
    ) -> Result<Vec<FrameHeader>> {
        let mut bytes = vec![0; announced.length as usize];
        tokio::time::timeout(TIMEOUT, self.recv.read_exact(&mut bytes)).await??;
        let mut headers = Vec::new();
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            let header = FrameHeader::check(FrameSeed::new(partition), rest)?;
            rest = &rest[header.frame_len()..];
            headers.push(header);
        }
        Ok(headers)
    }

    /// Reads the failure that ends the stream.
    pub async fn read_failure(&mut self) -> Result<Failure> {
        let answer = self.next_response().await?;
        expect_failure(answer)
    }

    pub async fn read_ack(&mut self) -> Result<Offset> {
        match self.next_response().await? {
            Answer::Ack(ack) => Ok(ack.base_offset),
            other => bail!("unexpected response {other:?}"),
        }
    }
}

pub fn expect_failure(answer: Answer) -> Result<Failure> {
    match answer {
        Answer::Failure(failure) => Ok(failure),
        other => bail!("unexpected response {other:?}"),
    }
}

pub fn error_code(response: response::Body) -> Result<ErrorCode> {
    match response {
        response::Body::Error(error) => Ok(error.error_code()),
        other => bail!("unexpected response {other:?}"),
    }
}

pub fn batch(values: &[&str]) -> Result<Vec<u8>> {
    let mut builder = BatchBuilder::new(Compression::None);
    for value in values {
        let record = Record { value: Some(value.to_string().into()), ..Record::default() };
        builder.push(&record, Timestamp(1))?;
    }
    Ok(builder.finish()?.to_vec())
}

pub async fn read_response(recv: &mut RecvStream) -> Result<Response> {
    let mut length = [0; 4];
    recv.read_exact(&mut length).await?;
    let length = u32::from_le_bytes(length) as usize;
    ensure!(length <= 1 << 20, "a response of {length} bytes");
    let mut bytes = vec![0; length];
    recv.read_exact(&mut bytes).await?;
    Ok(Response::decode(bytes.as_slice())?)
}

fn client_config(authority_pem: &str, identity: Option<(&str, &str)>) -> Result<quinn::ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority_pem.as_bytes())?)?;
    let builder = rustls::ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots);
    let mut tls = match identity {
        Some((certificate, key)) => builder.with_client_auth_cert(
            vec![CertificateDer::from_pem_slice(certificate.as_bytes())?],
            PrivateKeyDer::from_pem_slice(key.as_bytes())?,
        )?,
        None => builder.with_no_client_auth(),
    };
    tls.alpn_protocols = vec![ALPN_CLIENT.to_vec()];
    Ok(quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?)))
}

/// The operations of [`HookedDisk`] that a test can replace.
pub trait DiskHooks: Debug + Send + Sync + 'static {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        OsDisk.open(path, mode)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        OsDisk.lock(path)
    }
}

/// The real disk, with hooks.
#[derive(Debug)]
pub struct HookedDisk<H>(pub H);

impl<H: DiskHooks> Disk for HookedDisk<H> {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        OsDisk.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        OsDisk.list(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(path, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsDisk.remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        OsDisk.remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        OsDisk.sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        OsDisk.free_bytes(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.0.lock(path)
    }
}
