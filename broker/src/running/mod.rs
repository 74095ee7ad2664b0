//! Starts and stops a broker.
//!
//! Steps that can fail for external reasons come first, so that a locked directory, a port in use or a
//! damaged certificate is reported before any log is opened.

#[cfg(test)]
mod audit_tests;
#[cfg(test)]
mod coordinator_tests;
mod credentials;
mod deleted_topics;
mod disk_space;
mod error;
mod events;
mod features;
mod journal;
mod last_run;
mod listening;
mod maintenance;
#[cfg(test)]
mod old_cluster_tests;
mod opening;
mod outages;
#[cfg(test)]
mod shard_tests;
mod stalled_replicas;
mod thread_delay;
mod thread_pings;
mod unreadable_logs;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_base::tasks::{blocking, spawn};
use quire_base::threads;
use quire_cluster::cluster;
use quire_engine::controller::Image;
use quire_engine::controller::image::Acl;
use quire_engine::controller::image::tokens::TokenIssuer;
use quire_handlers::context::{Context, MemoryBudgets};
use quire_handlers::features::Features;
use quire_host::clock::{Clock, SystemClock};
use quire_host::metadata_log::{Metadata, ProposalThrottle};
use quire_kafka_listener::KafkaServer;
use quire_native_listener::{NativeListener, NativeServer};
use quire_node::config::{Config, local_connect_address};
use quire_node::descriptors;
use quire_node::progress::{StartPhase, StartProgress};
use quire_node::shutdown::{ActiveCount, ShutdownReport, StopBudget, StopSignal, Stopping};
use quire_node::tls::clients;
use quire_node::tls::token::JoinToken;
use quire_peers::replication::handover::announce_stop;
use quire_protocol::{BrokerId, limits};
use quire_services::audit::Event;
use quire_services::metrics::Metrics;
use quire_storage::disk::Disk;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::http::AdminServer;
use credentials::{open_data_directory, set_up_tls};
use listening::{bind_admin, bind_kafka};
use opening::{ClosedLogs, LogOpener, OpenStorage};

pub use credentials::{ClientCredentials, check_tls_files};
pub use error::{StartError, TokenError};

/// How long a failed start waits for the admin server's requests.
const ADMIN_CLOSE_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a start waits for the shards to take up their leaderships.
const LEADERSHIP_WAIT_MAX: Duration = Duration::from_secs(2);

pub(crate) struct Running {
    parts: Option<Components>,
    address: SocketAddr,
    admin_address: Option<SocketAddr>,
    kafka_address: Option<SocketAddr>,
    ready_in: Duration,
}

/// The roles that a stopping broker first hands over to other brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handover {
    Leaderships,
    Nothing,
}

/// The components that a shutdown consumes.
struct Components {
    context: Arc<Context>,
    native: NativeServer,
    stop: StopSignal,
    logs: OpenStorage,
    admin: Option<AdminServer>,
    kafka: Vec<KafkaServer>,
    writers: features::Writers,
}

impl Running {
    pub(crate) async fn start(
        settings: Config,
        disk: Arc<dyn Disk>,
        progress: StartProgress,
    ) -> Result<Running, StartError> {
        let started = Instant::now();
        descriptors::raise_limit();
        let clock = SystemClock::for_cluster_member();
        let reserve = disk_space::Reserve::new(Arc::clone(&disk), &settings.broker.data_dir);
        blocking(move || reserve.release_for_start()).await;
        // An empty data directory is initialized only after the other members have responded.
        if settings.cluster.members.is_some() {
            progress.set_phase(StartPhase::Joining);
        }
        let (directory, member) = open_data_directory(&settings, Arc::clone(&disk), &clock).await?;
        progress.set_phase(StartPhase::OpeningMetadata);
        if settings.tls.anonymous {
            tracing::warn!(
                "clients without a certificate are accepted: everyone who reaches the port has the permissions of \"anonymous\""
            );
        }
        if settings.is_nameless() {
            tracing::warn!(
                listen = %settings.network.listen,
                "other machines cannot connect: the broker's certificate names only this one; set network.advertise to \
                 the host and port that clients use, or list the host in tls.names"
            );
        }
        let tls = set_up_tls(&settings, &member).await?;
        let server = clients::server_configs(Arc::clone(&tls.trust), Arc::clone(&tls.certificate))?;
        let mut native = NativeListener::bind(&settings.network, server, &member.reset_key)
            .map_err(|source| StartError::Listen { address: settings.network.listen, source })?;
        let address = native.address;
        let admin = bind_admin(&settings).await?;
        let admin_address = admin.as_ref().map(|(_, address)| *address);
        let kafka = bind_kafka(&settings)?;
        let kafka_address = kafka.first().map(|(_, address)| *address);
        native.bind_tcp(&settings.network);

        let admin = admin.map(|(listener, _)| listener.serve(progress.clone()));
        let metrics = Metrics::register();
        metrics.start_time.set(clock.now().wall.0 as f64 / 1000.0);
        let advertised = settings.network.advertise.clone().unwrap_or_else(|| local_connect_address(address));
        let opening = LogOpener {
            settings: &settings,
            disk: Arc::clone(&disk),
            directory,
            clock,
            member: &member,
            tls,
            advertised: &advertised,
            kafka: kafka.iter().map(|(listener, _)| listener.advertised.clone()).collect(),
            metrics: &metrics,
            progress: &progress,
        };
        let (logs, early) = match opening.open().await {
            Ok(opened) => opened,
            Err(error) => {
                // The caller may try again on the same port.
                if let Some(admin) = admin {
                    admin.close(ADMIN_CLOSE_WAIT_MAX).await;
                }
                return Err(error);
            }
        };
        let (stop, stopping) = StopSignal::new();
        let (features, writers) = features::start(early, &settings, &logs, &metrics, &stopping);
        let context = Arc::new(handler_context(settings, &logs, metrics, features, stopping));
        progress.set_phase(StartPhase::OpeningLogs);
        if let Some(admin) = &admin {
            admin.attach(Arc::clone(&context));
        }
        spawn(thread_pings::run(progress.watchdog.clone(), Arc::clone(&context)));
        spawn(maintenance::run(Arc::clone(&context)));
        spawn(deleted_topics::run(Arc::clone(&context)));
        spawn(thread_delay::run(
            context.metrics.network_threads_held_seconds.clone(),
            context.stopping.clone(),
        ));
        let native = native.serve(&context);
        let kafka = quire_kafka_listener::serve(
            kafka.into_iter().map(|(listener, _)| listener).collect(),
            &context,
            &disk,
        );

        // From here on, dropping `running` closes the logs, even if the caller cancels.
        let mut running = Running {
            parts: Some(Components { context: context.clone(), native, stop, logs, admin, kafka, writers }),
            address,
            admin_address,
            kafka_address,
            ready_in: Duration::ZERO,
        };
        context.partitions.wait_all_open().await;
        // A replica that is being truncated on a slow disk must not delay the start for long.
        let _ = timeout(LEADERSHIP_WAIT_MAX, context.partitions.wait_leaderships_applied()).await;
        running.ready_in = started.elapsed();
        progress.set_phase(StartPhase::Serving);
        context.metrics.ready_seconds.set(running.ready_in.as_secs_f64());
        let partitions = context.partitions.open_handles().len();
        let cluster = &context.identity.cluster_id;
        tracing::info!(%address, partitions, ready_in = ?running.ready_in, cluster, "broker ready");
        Ok(running)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn admin_address(&self) -> Option<SocketAddr> {
        self.admin_address
    }

    pub(crate) fn kafka_address(&self) -> Option<SocketAddr> {
        self.kafka_address
    }

    pub(crate) fn credentials(&self) -> ClientCredentials {
        let certificates = &self.context().features.certificates;
        let member = certificates.member.load();
        ClientCredentials::new(certificates.client_roots_pem(&member.authority_pem), member.client.clone())
    }

    pub(crate) fn cluster_id(&self) -> &str {
        &self.context().identity.cluster_id
    }

    pub(crate) fn ready_in(&self) -> Duration {
        self.ready_in
    }

    pub(crate) fn id(&self) -> BrokerId {
        self.context().identity.broker
    }

    pub(crate) fn peer_address(&self) -> SocketAddr {
        self.components().logs.cluster.peers.address()
    }

    /// Watches the metadata image.
    pub(crate) fn changes(&self) -> watch::Receiver<Arc<Image>> {
        self.components().logs.cluster.metadata.changes()
    }

    pub(crate) async fn join_token(&self, age: Duration) -> Result<JoinToken, TokenError> {
        let cluster = &self.components().logs.cluster;
        // The data directory gives the permissions of `admin`.
        let issuer = TokenIssuer { principal: Acl::ADMINISTRATOR.into(), host: None };
        let issued = cluster::issue_token(&cluster.metadata, &self.context().clock, age, issuer).await;
        let token = issued.map_err(|error| TokenError(error.to_string()))?;
        self.context().audit(|| {
            Event::change("token.create").on(&token.id()).with_detail("valid_seconds", age.as_secs())
        });
        Ok(token)
    }

    pub(crate) async fn wait_for_failure(&self) -> String {
        self.components().logs.cluster.metadata.wait_for_failure().await
    }

    pub(crate) fn context(&self) -> &Arc<Context> {
        &self.components().context
    }

    fn components(&self) -> &Components {
        self.parts.as_ref().expect("taken only on shutdown or drop")
    }

    /// Rejects new requests, finishes accepted ones, closes the connections, then the logs.
    pub(crate) async fn shutdown(mut self, handover: Handover) -> ShutdownReport {
        let started = Instant::now();
        let Components { context, native, stop, logs, admin, kafka, writers } =
            self.parts.take().expect("a broker is shut down once");
        let budget = StopBudget::start(context.settings.broker.drain);
        let connections = context.client_connections.count();
        tracing::info!(connections, "shutting down");
        let announcement =
            announce_stop(context.partitions.router().clone(), budget.handover_time_left()).await;
        // Move leaderships while the broker still serves, so that clients can follow.
        if handover == Handover::Leaderships {
            logs.cluster.drain(budget, context.partitions.router()).await;
        }
        stop.request();
        if timeout(budget.response_time_left(), context.streams.wait_until_idle()).await.is_err() {
            tracing::warn!(
                streams = context.streams.count(),
                "some clients did not receive all their answers in time"
            );
        }
        for server in kafka {
            server.close().await;
        }
        native.close(budget.closing_message_timeout()).await;
        drop(announcement);
        // After the last request, and before the logs and the connections to other brokers close.
        if let Some(audit) = writers.audit {
            audit.finish(budget).await;
        }
        context.features.archive.wait_until_left().await;
        let ClosedLogs { partitions, is_clean: clean, directory } = logs.close(budget).await;
        if let Some(admin) = admin {
            admin.close(budget.closing_message_timeout()).await;
        }
        drop(context);
        if let Some(exporter) = writers.exporter {
            exporter.finish(budget.closing_message_timeout()).await;
        }
        // Unlock the directory last, because a broker that waits for it binds the addresses at once.
        drop(directory);
        let report = ShutdownReport { connections, partitions, clean, took: started.elapsed() };
        tracing::info!(partitions, clean, took = ?report.took, "broker stopped");
        report
    }
}

impl Drop for Running {
    /// Disconnects clients, and closes the logs on a new thread, because the runtime may be shutting down.
    fn drop(&mut self) {
        let Some(Components { context, native, stop, logs, admin, kafka, .. }) = self.parts.take() else {
            return;
        };
        let budget = StopBudget::start(context.settings.broker.drain);
        stop.request();
        native.close_connections();

        let close_listeners = async move {
            for server in kafka {
                server.close().await;
            }
            if let Some(admin) = admin {
                admin.close(Duration::ZERO).await;
            }
            native.close(budget.closing_message_timeout()).await;
        };
        // The directory stays locked until both have ended. The listeners' tasks cannot end while their runtime is blocked.
        let close_all = async move {
            tokio::join!(timeout(budget.closing_message_timeout(), close_listeners), logs.close(budget))
        };
        let close = move || {
            if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_time().build() {
                drop(runtime.block_on(close_all));
            }
        };
        if let Err(error) = threads::spawn("broker-close".to_owned(), close) {
            tracing::error!(%error, "a broker was dropped, and its logs cannot be closed");
        }
    }
}

impl fmt::Debug for Running {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Running").field("address", &self.address).finish_non_exhaustive()
    }
}

fn handler_context(
    settings: Config,
    logs: &OpenStorage,
    metrics: Metrics,
    features: Features,
    stopping: Stopping,
) -> Context {
    Context {
        topic_changes: ProposalThrottle::new(limits::PROPOSE_TIME_MAX),
        memory: MemoryBudgets::new(&settings),
        settings,
        identity: logs.directory.identity.clone(),
        metadata: Arc::new(logs.cluster.metadata.clone()),
        partitions: logs.shards.partitions(),
        metrics,
        streams: ActiveCount::default(),
        connections: ActiveCount::default(),
        tcp_connections: ActiveCount::default(),
        quic_connections: ActiveCount::default(),
        client_connections: ActiveCount::default(),
        stopping,
        is_alive: logs.cluster.watch_session(),
        cluster: logs.cluster.view.clone(),
        clock: logs.clock.clone(),
        bulk_change: Default::default(),
        features,
    }
}
