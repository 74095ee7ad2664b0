//! The brokers of `quire dev`, all in this process.
//!
//! The first broker keeps its data in the data directory itself, and the others in its subdirectories `broker-2`, `broker-3`
//! and so on. A standalone broker therefore grows into a cluster without moving a file.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use quire_broker::{Broker, Builder, ClusterError, ShutdownReport, StartError};
use quire_client::{BrokerState, Client, ClusterStatus, Profile};
use quire_command::advice;
use quire_command::failure::Failure;
use quire_command::output::{self, counted};
use quire_command::signals::StopSignals;
use quire_node::config::{FirstStart, HostPort};
use quire_node::kafka_probe::KafkaProbe;
use quire_protocol::limits;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::addresses::{Addresses, host_port};
use super::environment::Environment;
use super::local::{Brokers, Member};
use super::{DevArgs, abbreviate_home};
use crate::embedded::{self, connect_address};

/// The most brokers in one process. They share its file descriptors.
pub(super) const BROKERS_MAX: u8 = 9;
/// The file that a broker writes once it is a member of a cluster.
const IDENTITY_FILE: &str = "broker";
/// The number of metadata voters, if the cluster has that many brokers.
const VOTERS: usize = 3;
/// After this time an unhealthy cluster is announced with a warning, because repairing it needs the profile.
const HEALTHY_TIME_MAX: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// Running brokers with their data directories. Never empty; the founding broker is first.
pub(super) struct Cluster {
    members: Vec<(Broker, PathBuf)>,
    /// The addresses of each broker, in the order of `members`.
    addresses: Vec<Addresses>,
    /// The settings that all brokers have.
    shared: Builder,
    /// How many brokers this start added to existing data.
    added: usize,
    ready_in: Duration,
}

#[derive(Serialize)]
pub(super) struct BrokerJson {
    id: u32,
    address: String,
    admin: Option<String>,
    kafka: Option<String>,
    data: PathBuf,
}

impl Cluster {
    /// Starts the brokers that `data` holds, adds those that `--brokers` asks for, and waits until the cluster is healthy.
    /// `addresses` are those of the first broker. Returns `None` if a signal stops the start.
    ///
    /// # Errors
    /// If `data` holds more brokers than `--brokers`, or a broker does not start.
    pub(super) async fn start(
        args: &DevArgs,
        environment: &Environment,
        addresses: Addresses,
        data: &Path,
        stop: &mut StopSignals,
    ) -> Result<Option<Cluster>, Failure> {
        let began = Instant::now();
        let (existing, mut new): (Vec<_>, Vec<_>) = (2..=BROKERS_MAX)
            .map(|number| data.join(format!("broker-{number}")))
            .partition(|dir| dir.join(IDENTITY_FILE).exists());
        if embedded::is_new_data_dir(data) && !existing.is_empty() {
            return Err(Failure::usage(format!(
                "{} holds the data directories of another cluster",
                abbreviate_home(data)
            ))
            .hint("choose another directory with --data DIR"));
        }
        new.truncate(brokers_to_add(args.brokers, 1 + existing.len(), data)?);
        let added = if embedded::is_new_data_dir(data) { 0 } else { new.len() };
        let addresses = addresses.with_next_ports(existing.len() + new.len())?;
        let shared = environment.builder(addresses.len())?.expose_kafka(args.expose);
        let builder =
            |at: &Addresses, dir: &Path| at.apply(shared.clone().data_dir(dir), addresses.len() > 1);
        let first = builder(&addresses[0], data);
        let mut others: Vec<_> = (existing.into_iter().chain(new.iter().cloned()).zip(&addresses[1..]))
            .map(|(dir, at)| (builder(at, &dir), dir))
            .collect();
        let joining = others.split_off(others.len() - new.len());
        let members = if args.ephemeral {
            vec![(embedded::start_temporary(first).await?, data.to_owned())]
        } else {
            others.insert(0, (first, data.to_owned()));
            tokio::select! {
                started = start_together(others) => started?,
                () = stop.stop() => return Ok(report_early_stop()),
            }
        };
        let mut cluster = Cluster { members, addresses, shared, added, ready_in: Duration::ZERO };
        match cluster.join_and_wait_healthy(joining, stop).await {
            Ok(true) => cluster.ready_in = began.elapsed(),
            outcome => {
                cluster.shutdown().await;
                return outcome.map(|_| report_early_stop());
            }
        }
        Ok(Some(cluster))
    }

    pub(super) fn first(&self) -> &Broker {
        &self.members[0].0
    }

    pub(super) fn first_addresses(&self) -> &Addresses {
        &self.addresses[0]
    }

    pub(super) fn startup_time(&self) -> Duration {
        self.ready_in
    }

    /// Returns the addresses at which native clients reach the brokers.
    pub(super) fn native_addresses(&self) -> Vec<SocketAddr> {
        self.brokers().map(|broker| connect_address(broker.address())).collect()
    }

    /// An administrator's profile with the addresses of all brokers.
    pub(super) fn profile(&self) -> Profile {
        let addresses = Vec::from_iter(self.native_addresses().iter().map(SocketAddr::to_string));
        embedded::profile(self.first()).at(format!("quire://{}", addresses.join(",")))
    }

    pub(super) fn json(&self) -> Vec<BrokerJson> {
        let json = |((broker, data), at): (&(Broker, PathBuf), &Addresses)| BrokerJson {
            id: broker.id().0,
            address: format!("quire://{}", connect_address(broker.address())),
            admin: broker.admin_address().map(|address| format!("http://{}", connect_address(address))),
            kafka: advertised_kafka(broker, at).map(|address| address.to_string()),
            data: data.clone(),
        };
        self.members.iter().zip(&self.addresses).map(json).collect()
    }

    /// Prints a line for each broker, if there are several.
    pub(super) fn print_brokers(&self) {
        if self.members.len() == 1 {
            return;
        }
        for BrokerJson { id, address, admin, kafka, .. } in self.json() {
            let admin = admin.map(|admin| format!("   admin {admin}")).unwrap_or_default();
            let kafka = kafka.map(|kafka| format!("   Kafka {kafka}")).unwrap_or_default();
            output::note(&format!("broker {id}   {address}{admin}{kafka}"));
        }
        if self.added > 0 {
            let added = counted(self.added as u64, "broker");
            output::note(&format!(
                "{added} joined permanently; topics without a chosen replica count get more replicas"
            ));
        }
    }

    /// Returns the handle through which the console stops and starts the brokers, once it has adopted them.
    pub(super) fn local_brokers(&self) -> Arc<Brokers> {
        let member = |((broker, data), at): (&(Broker, PathBuf), &Addresses)| {
            let builder = at.as_bound_by(broker).apply(self.shared.clone(), self.members.len() > 1);
            Member::new(broker, builder, data.clone())
        };
        Brokers::new(self.members.iter().zip(&self.addresses).map(member).collect(), self.profile())
    }

    pub(super) fn into_brokers(self) -> Vec<Broker> {
        self.members.into_iter().map(|(broker, _)| broker).collect()
    }

    pub(super) async fn shutdown(self) -> ShutdownReport {
        let members = self.members.len();
        shutdown(self.into_brokers(), members).await
    }

    fn brokers(&self) -> impl Iterator<Item = &Broker> {
        self.members.iter().map(|(broker, _)| broker)
    }

    /// Adds the new brokers and waits until the cluster is healthy. Returns false if a signal stops that.
    async fn join_and_wait_healthy(
        &mut self,
        joining: Vec<(Builder, PathBuf)>,
        stop: &mut StopSignals,
    ) -> Result<bool, Failure> {
        for (builder, dir) in joining {
            // Never interrupt a join: it could register a broker that has no data directory.
            if stop.stop().now_or_never().is_some() {
                return Ok(false);
            }
            let broker =
                self.join(builder).await.map_err(|failure| failure.context(&abbreviate_home(&dir)))?;
            self.members.push((broker, dir));
        }
        if self.members.len() == 1 {
            return Ok(true);
        }
        tokio::select! {
            waited = timeout(HEALTHY_TIME_MAX, self.wait_healthy()) => match waited {
                Ok(healthy) => healthy?,
                Err(_) => tracing::warn!("the cluster is not healthy yet; '{}' shows why", advice!("cluster status")),
            },
            () = stop.stop() => return Ok(false),
        }
        Ok(true)
    }

    async fn join(&self, builder: Builder) -> Result<Broker, Failure> {
        let token = self.first().join_token(limits::TOKEN_AGE_DEFAULT).await.map_err(|error| {
            Failure::failed(error.to_string()).hint("run the command again: it adds the missing brokers")
        })?;
        let at = host_port(self.first().address());
        let started = builder.first_start(FirstStart::Join { at, token }).start().await;
        started.map_err(|error| embedded::start_failure(&error))
    }

    /// Returns once the cluster is healthy for native clients and for Kafka's.
    async fn wait_healthy(&self) -> Result<(), Failure> {
        let client = Client::connect_with(self.profile()).await?;
        // Internal topics grow onto new brokers, which then get their share of the leaders below.
        while self.added > 0
            && client.admin().check_in_sync().await.is_ok_and(|check| check.waiting_for.is_some())
        {
            sleep(CHECK_INTERVAL).await;
        }
        // After a restart the broker that registered first leads everything. The controller would correct that in a minute.
        if self.wait_for_healthy_status(&client).await.unbalanced > 0
            && client.admin().elect_preferred_leaders(None).await.is_ok()
        {
            self.wait_for_healthy_status(&client).await;
        }
        client.close().await;
        // Brokers advertise their Kafka listeners after they have registered, and the ports may differ from the last run.
        let advertised = self.brokers().zip(&self.addresses);
        let advertised: Vec<_> = advertised.filter_map(|(broker, at)| advertised_kafka(broker, at)).collect();
        for listener in self.brokers().filter_map(Broker::kafka_address).map(host_port) {
            loop {
                let listed = KafkaProbe::default().look(&listener).await.map(|view| view.brokers);
                let listed = listed.unwrap_or_default();
                if advertised.iter().all(|ours| listed.iter().any(|(_, at)| at.port == ours.port)) {
                    break;
                }
                sleep(CHECK_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn wait_for_healthy_status(&self, client: &Client) -> ClusterStatus {
        loop {
            match client.admin().cluster_status().await {
                Ok(status) if is_healthy(&status, self.members.len()) => return status,
                _ => sleep(CHECK_INTERVAL).await,
            }
        }
    }
}

/// Stops the `running` ones of this process's `members` at once. The report counts the connections and replicas of all of them.
pub(super) async fn shutdown(running: Vec<Broker>, members: usize) -> ShutdownReport {
    let began = Instant::now();
    let brokers = running.into_iter();
    let reports = match members {
        // Brokers in other processes may have joined, so hand leadership over.
        1 => join_all(brokers.map(Broker::shutdown)).await,
        _ => join_all(brokers.map(Broker::shutdown_without_handover)).await,
    };
    ShutdownReport {
        connections: reports.iter().map(|report| report.connections).sum(),
        partitions: reports.iter().map(|report| report.partitions).sum(),
        clean: reports.iter().all(|report| report.clean),
        took: began.elapsed(),
    }
}

pub(super) fn advertised_kafka(broker: &Broker, addresses: &Addresses) -> Option<HostPort> {
    let bound = broker.kafka_address()?;
    Some(addresses.advertised.clone().unwrap_or_else(|| host_port(bound)))
}

/// How many brokers must join a data directory that holds `held`. Brokers are never removed: that could lose records.
fn brokers_to_add(wanted: Option<u8>, held: usize, data: &Path) -> Result<usize, Failure> {
    let wanted = wanted.map_or(held, usize::from);
    wanted.checked_sub(held).ok_or_else(|| {
        let data = abbreviate_home(data);
        let wanted = counted(wanted as u64, "broker");
        Failure::usage(format!("{data} holds a cluster of {held} brokers, which cannot run as {wanted}"))
            .hint(format!("to start that cluster, leave out --brokers or use --brokers {held}"))
            .hint(format!("for {wanted} without its data, add --data DIR or --ephemeral, or delete {data}"))
    })
}

/// Starts brokers at the same time, because each waits for a quorum. Returns them in the order given.
async fn start_together(brokers: Vec<(Builder, PathBuf)>) -> Result<Vec<(Broker, PathBuf)>, Failure> {
    // The first broker's directory contains the others, so no hint may suggest deleting it.
    let subdirectories = Vec::from_iter(brokers.iter().skip(1).map(|(_, dir)| dir.clone()));
    let mut starting = JoinSet::new();
    for (builder, dir) in brokers {
        starting.spawn(async move { (builder.start().await, dir) });
    }
    let is_cluster = starting.len() > 1;
    let mut members = Vec::new();
    while let Some(ended) = starting.join_next().await {
        match ended.map_err(|error| Failure::failed(format!("the broker did not start: {error}")))? {
            (Ok(broker), dir) => members.push((broker, dir)),
            (Err(error @ StartError::Cluster(ClusterError::Refused(_))), dir)
                if subdirectories.contains(&dir) =>
            {
                let failure = embedded::start_failure(&error).context(&abbreviate_home(&dir));
                return Err(failure.replace_hints(
                    "if this broker was removed from the cluster, move its subdirectory away",
                ));
            }
            (Err(error), dir) if is_cluster => {
                return Err(embedded::start_failure(&error).context(&abbreviate_home(&dir)));
            }
            (Err(error), _) => return Err(embedded::start_failure(&error)),
        }
    }
    members.sort_by(|(_, one), (_, other)| one.cmp(other));
    Ok(members)
}

fn report_early_stop() -> Option<Cluster> {
    output::note("stopped before it was ready");
    None
}

/// Whether all of `brokers` serve, the quorum is complete, and every partition has a leader and all replicas in sync.
fn is_healthy(status: &ClusterStatus, brokers: usize) -> bool {
    let serving = status.brokers.iter().filter(|broker| broker.state != BrokerState::Fenced).count();
    let has_quorum = status.controller.is_some() && (brokers < VOTERS || status.voters.len() >= VOTERS);
    let partitions_behind = status.offline + status.recovering + status.under_replicated;
    serving >= brokers && has_quorum && partitions_behind == 0
}
