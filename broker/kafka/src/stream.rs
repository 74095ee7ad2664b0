//! The client's socket, with or without TLS. Its buffer sizes are left to the kernel, which grows them on a long link.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quire_base::tcp;
use quire_protocol::limits;
use rustls::{CertificateError, ClientConfig, Error as RustlsError};
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::{ClientError, Progress, Stage, TlsProblem, printable};

/// rustls reads 4 KiB at a time, so a buffer below it saves system calls. Longer reads bypass the buffer.
const READ_BUFFER_BYTES: usize = 64 * 1024;

pub trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for T {}

pub(super) struct Stream {
    socket: Box<dyn Socket>,
    /// The bytes of the next response's length that have arrived.
    length: BytesMut,
    /// The rest of a request that [`Stream::advance`] has yet to write and flush.
    pub(super) queued: Option<Bytes>,
    pub(super) stage: Stage,
    /// The broker's chain; empty without TLS.
    pub(super) certificates: Vec<CertificateDer<'static>>,
}

impl Stream {
    pub(super) fn new(socket: impl Socket + 'static) -> Stream {
        Stream {
            socket: Box::new(socket),
            length: BytesMut::new(),
            queued: None,
            stage: Stage::Greeting,
            certificates: Vec::new(),
        }
    }

    /// The caller bounds the time.
    pub(super) async fn connect(
        host: &str,
        port: u16,
        tls: Option<Arc<ClientConfig>>,
    ) -> Result<Stream, ClientError> {
        let socket = tcp::connect(host, port).await.map_err(ClientError::Connect)?;
        socket.set_nodelay(true).map_err(ClientError::Connect)?;
        tcp::detect_dead_peer(&socket);
        let socket = BufReader::with_capacity(READ_BUFFER_BYTES, socket);
        let Some(tls) = tls else { return Ok(Stream::new(socket)) };
        let name = ServerName::try_from(host.to_owned()).map_err(|_| {
            ClientError::Tls(TlsProblem::Name, "no certificate can have this host name".to_owned())
        })?;
        let socket =
            TlsConnector::from(tls).connect(name, socket).await.map_err(|error| tls_error(&error))?;
        let certificates = socket.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        Ok(Stream { certificates, ..Stream::new(socket) })
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), ClientError> {
        let writing = async {
            self.socket.write_all(bytes).await?;
            self.socket.flush().await
        };
        within(limits::SOURCE_SILENCE_MAX, self.stage, writing).await
    }

    /// Writes the queued request and waits for the next response at the same time. Cancel safe.
    pub(super) async fn advance(&mut self) -> Result<Progress, ClientError> {
        // Both steps keep their state in the stream, so each poll can create them again.
        poll_fn(|context| {
            if let Poll::Ready(arrived) = pin!(self.wait_for_length()).poll(context) {
                return Poll::Ready(arrived.map(|()| Progress::ResponseBegan));
            }
            if self.queued.is_none() {
                return Poll::Pending;
            }
            let stage = self.stage;
            let written = pin!(self.write_queued()).poll(context);
            written.map_ok(|()| Progress::RequestWritten).map_err(|_| ClientError::Closed(stage))
        })
        .await
    }

    /// Cancel safe.
    async fn write_queued(&mut self) -> io::Result<()> {
        if let Some(bytes) = &mut self.queued {
            self.socket.write_all_buf(bytes).await?;
            self.socket.flush().await?;
        }
        self.queued = None;
        Ok(())
    }

    /// Reads the length of the next response, which the broker may hold back for `wait`.
    pub(super) async fn read_length(&mut self, wait: Duration) -> Result<usize, ClientError> {
        timeout(wait + limits::SOURCE_SILENCE_MAX, self.wait_for_length())
            .await
            .map_err(|_| ClientError::Timeout)??;
        Ok(self.length.get_u32() as usize)
    }

    /// Waits until the length of the next response has arrived. Cancel safe.
    async fn wait_for_length(&mut self) -> Result<(), ClientError> {
        while let missing @ 1.. = size_of::<u32>() - self.length.len() {
            if !matches!(self.socket.read_buf(&mut (&mut self.length).limit(missing)).await, Ok(1..)) {
                return Err(ClientError::Closed(self.stage));
            }
        }
        Ok(())
    }

    /// Appends exactly `len` bytes. The memory is not zeroed first.
    pub(super) async fn read(&mut self, bytes: &mut BytesMut, len: usize) -> Result<(), ClientError> {
        bytes.reserve(len);
        let mut room = bytes.limit(len);
        while room.has_remaining_mut() {
            if within(limits::SOURCE_SILENCE_MAX, self.stage, self.socket.read_buf(&mut room)).await? == 0 {
                return Err(ClientError::Closed(self.stage));
            }
        }
        Ok(())
    }

    pub(super) async fn skip(&mut self, len: usize) -> Result<(), ClientError> {
        let mut scratch = BytesMut::new();
        for skipped in (0..len).step_by(READ_BUFFER_BYTES) {
            self.read(&mut scratch, READ_BUFFER_BYTES.min(len - skipped)).await?;
            scratch.clear();
        }
        Ok(())
    }
}

async fn within<T>(
    time: Duration,
    stage: Stage,
    io: impl Future<Output = io::Result<T>>,
) -> Result<T, ClientError> {
    timeout(time, io).await.map_err(|_| ClientError::Timeout)?.map_err(|_| ClientError::Closed(stage))
}

fn tls_error(error: &io::Error) -> ClientError {
    let problem = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(RustlsError::InvalidCertificate(why)) => match why {
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                TlsProblem::Name
            }
            CertificateError::UnknownIssuer | CertificateError::BadSignature => TlsProblem::Authority,
            _ => TlsProblem::Certificate,
        },
        Some(RustlsError::InvalidMessage(_)) | None => TlsProblem::NoTls,
        // Kafka 2.1 may repeat a handshake message instead of sending an alert.
        Some(_) => TlsProblem::Rejected,
    };
    ClientError::Tls(problem, printable(&error.to_string()))
}
