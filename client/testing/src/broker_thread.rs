//! Runs a broker on a thread and runtime of its own.
//!
//! A drop can then wait for the shutdown, although it blocks the test's runtime or has none. Dropping the broker's runtime
//! also ends every task that it has left.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::num::NonZero;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::time::{Duration, Instant};

use quire_broker::{Broker, Config, StartError};
use quire_client::Profile;
use tempfile::TempDir;
use tokio::sync::oneshot;

/// The longest wait for a shutdown.
const STOP_TIME_MAX: Duration = Duration::from_secs(30);
/// The broker's budget for waiting on clients at shutdown. A client on a blocked runtime never responds.
const DRAIN_TIME: Duration = Duration::from_millis(100);
/// How long a port that is in use is tried again. A child process holds its parent's sockets between fork and exec.
const BIND_TIME_MAX: Duration = Duration::from_secs(2);
/// How long an idle thread of tokio's blocking pool stays.
const IDLE_THREAD_TIME: Duration = Duration::from_millis(100);
/// The most threads of tokio's blocking pool.
const BLOCKING_THREADS_MAX: usize = 4;

/// A running broker. Dropping this stops it, and waits for the end of its thread.
#[derive(Debug)]
pub(crate) struct BrokerThread {
    /// The thread owns the broker.
    broker: Weak<Broker>,
    /// Dropped to request the shutdown.
    stop: Option<oneshot::Sender<()>>,
    /// Whether the shutdown was clean; sent when the thread has released the broker's files and sockets. The mutex makes it `Sync`.
    stopped: Option<Mutex<mpsc::Receiver<bool>>>,
}

type StartResult = Result<(Weak<Broker>, SocketAddr, Profile), String>;

impl BrokerThread {
    /// Starts a broker, and returns its address and an administrator's profile.
    pub(crate) async fn start(dir: &Arc<TempDir>, listen: SocketAddr) -> (BrokerThread, SocketAddr, Profile) {
        let (stop, stop_requested) = oneshot::channel();
        let (report_start, started) = oneshot::channel();
        let (report_stop, stopped) = mpsc::sync_channel(1);
        let dir = Arc::clone(dir);
        let spawned = std::thread::Builder::new().name("test-broker".into()).spawn(move || {
            let is_clean = run_broker(dir.path(), listen, report_start, stop_requested);
            drop(dir);
            let _ = report_stop.send(is_clean);
        });
        let mut thread =
            BrokerThread { broker: Weak::new(), stop: Some(stop), stopped: Some(Mutex::new(stopped)) };
        let started = match spawned {
            Ok(_) => started.await.unwrap_or_else(|_| Err("its thread panicked".into())),
            Err(error) => Err(error.to_string()),
        };
        let (broker, address, profile) =
            started.unwrap_or_else(|why| panic!("the test broker did not start: {why}"));
        thread.broker = broker;
        (thread, address, profile)
    }

    /// Returns an administrator's profile with the newest certificates.
    pub(crate) fn profile(&self) -> Option<Profile> {
        self.broker.upgrade().map(|broker| admin_profile(&broker))
    }

    /// Stops the broker without blocking the caller's runtime, so that its clients receive their responses.
    pub(crate) async fn stop(mut self) {
        let stopped = tokio::task::spawn_blocking(move || self.stop_and_wait()).await;
        assert!(stopped.unwrap_or(false), "the test broker did not close its logs cleanly");
    }

    /// Returns whether the shutdown was clean and in time.
    fn stop_and_wait(&mut self) -> bool {
        self.stop = None;
        let stopped = self.stopped.take().and_then(|stopped| stopped.into_inner().ok());
        stopped.is_some_and(|stopped| stopped.recv_timeout(STOP_TIME_MAX) == Ok(true))
    }
}

impl Drop for BrokerThread {
    fn drop(&mut self) {
        self.stop_and_wait();
    }
}

/// Runs a broker until the stop is requested, and returns whether it shut down cleanly.
fn run_broker(
    dir: &Path,
    listen: SocketAddr,
    report_start: oneshot::Sender<StartResult>,
    stop_requested: oneshot::Receiver<()>,
) -> bool {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().max_blocking_threads(BLOCKING_THREADS_MAX).thread_keep_alive(IDLE_THREAD_TIME);
    let started = runtime.build().map_err(|error| error.to_string()).and_then(|runtime| {
        let broker = runtime.block_on(start_broker(dir, listen)).map_err(|error| error.to_string())?;
        Ok((runtime, Arc::new(broker)))
    });
    let (runtime, broker) = match started {
        Ok(started) => started,
        Err(why) => {
            let _ = report_start.send(Err(why));
            return false;
        }
    };
    let _ = report_start.send(Ok((Arc::downgrade(&broker), broker.address(), admin_profile(&broker))));
    runtime.block_on(async {
        let _ = stop_requested.await;
        let broker = Arc::into_inner(broker).expect("no profile is read after the request to stop");
        broker.shutdown_without_handover().await.clean
    })
}

async fn start_broker(dir: &Path, listen: SocketAddr) -> Result<Broker, StartError> {
    let mut config = Config::new(dir);
    config.broker.drain = DRAIN_TIME;
    config.broker.disk_threads = Some(NonZero::<usize>::MIN);
    config.broker.may_export_traces = false;
    config.kafka.group_delay = Duration::ZERO;
    let builder = Broker::builder().config(config).data_dir(dir).listen(listen).shards(1);
    let deadline = Instant::now() + BIND_TIME_MAX;
    loop {
        match builder.clone().start().await {
            Err(StartError::Listen { source, .. })
                if source.kind() == ErrorKind::AddrInUse && Instant::now() < deadline =>
            {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            started => return started,
        }
    }
}

fn admin_profile(broker: &Broker) -> Profile {
    let credentials = broker.credentials();
    Profile::new(format!("quire://{}", broker.address()))
        .authority_pem(credentials.authority_pem)
        .identity_pem(credentials.certificate_pem, credentials.key_pem)
}
