//! `quire kubernetes`: the init containers of the Helm chart. The image has no shell and no `kubectl`.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use quire_broker::kubernetes::{ApiServer, request_administrator};
use quire_client::Profile;
use quire_command::CommandFuture;
use quire_command::choice::ClusterChoice;
use quire_command::failure::{Exit, Failure};
use quire_command::{connect, output, time};
use quire_node::config::HostPort;
use serde_json::{Value, json};

use crate::broker::read_members_secret;

/// Longer than `limits::JOIN_INTERVAL`, so that the retries leave room for brokers that join.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// A step of the Helm chart.
#[derive(Debug, Subcommand)]
pub enum KubernetesCommand {
    /// Write a broker's configuration file, with a node's label as the rack
    Rack(RackArgs),
    /// Wait until all pods of a StatefulSet are updated and ready
    Rollout(RolloutArgs),
    /// Exchange the members' secret for an administrator's profile
    Profile(ProfileArgs),
    /// Write the certificates that clients must trust to the key ca.crt of a ConfigMap
    Authority(AuthorityArgs),
}

/// Which label of which node.
#[derive(Debug, Args)]
pub struct RackArgs {
    /// The node's name
    #[arg(long, value_name = "NAME")]
    node: String,
    /// The label's key
    #[arg(long, value_name = "KEY")]
    label: String,
    /// The file to write
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    #[command(flatten)]
    api: ApiArgs,
}

/// The brokers' StatefulSet.
#[derive(Debug, Args)]
pub struct RolloutArgs {
    /// Its namespace
    #[arg(long, value_name = "NAME")]
    namespace: String,
    /// Its name
    #[arg(long, value_name = "NAME")]
    stateful_set: String,
    /// Wait up to this long
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    api: ApiArgs,
}

/// The members and their secret.
#[derive(Debug, Args)]
pub struct ProfileArgs {
    /// The brokers, as in 'quire broker --members'
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', required = true)]
    members: Vec<HostPort>,
    /// The file with the members' secret
    #[arg(long, value_name = "FILE")]
    secret_file: PathBuf,
    /// Wait up to this long for a member
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    wait: Option<Duration>,
    /// The file to write
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

/// An existing ConfigMap.
#[derive(Debug, Args)]
pub struct AuthorityArgs {
    /// Its namespace
    #[arg(long, value_name = "NAME")]
    namespace: String,
    /// Its name
    #[arg(long, value_name = "NAME")]
    config_map: String,
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Debug, Args)]
struct ApiArgs {
    /// The API server's host
    #[arg(long, value_name = "HOST", env = "KUBERNETES_SERVICE_HOST")]
    api_host: String,
    /// The API server's port
    #[arg(long, value_name = "PORT", env = "KUBERNETES_SERVICE_PORT")]
    api_port: u16,
    /// The directory with the service account's token and ca.crt
    #[arg(long, value_name = "DIR")]
    account: PathBuf,
}

impl ApiArgs {
    fn server(&self) -> ApiServer {
        ApiServer {
            address: HostPort { host: self.api_host.clone(), port: self.api_port },
            account_dir: self.account.clone(),
        }
    }
}

/// Runs one step.
///
/// # Errors
/// If a request fails, or a file cannot be read or written. Kubernetes then repeats the step.
pub fn run<'a>(choice: &'a ClusterChoice, command: &'a KubernetesCommand) -> CommandFuture<'a> {
    Box::pin(execute(choice, command))
}

async fn execute(choice: &ClusterChoice, command: &KubernetesCommand) -> Result<Exit, Failure> {
    match command {
        KubernetesCommand::Rack(args) => write_rack(args).await?,
        KubernetesCommand::Rollout(args) => wait_for_rollout(args).await?,
        KubernetesCommand::Profile(args) => write_profile(args).await?,
        KubernetesCommand::Authority(args) => publish_authority(choice, args).await?,
    }
    Ok(Exit::Done)
}

async fn write_rack(RackArgs { node, label, out, api }: &RackArgs) -> Result<(), Failure> {
    let object = api.server().get(&format!("/api/v1/nodes/{node}")).await.map_err(Failure::failed)?;
    let rack =
        object["metadata"]["labels"][label].as_str().filter(|rack| !rack.is_empty()).ok_or_else(|| {
            Failure::failed(format!("the node {node} has no label {label}"))
                .hint("label the node, or change the chart's racks.nodeLabel")
        })?;
    let config = format!("[broker]\nrack = {}\n", toml::Value::from(rack));
    std::fs::write(out, config).map_err(|error| Failure::file(out, &error))?;
    output::note(&format!("the node {node} is in the rack {rack}"));
    Ok(())
}

/// A topic that is created while a broker joins or restarts gets too few replicas, or none in that broker's rack.
async fn wait_for_rollout(args: &RolloutArgs) -> Result<(), Failure> {
    let path = format!("/apis/apps/v1/namespaces/{}/statefulsets/{}", args.namespace, args.stateful_set);
    let server = args.api.server();
    retry(args.wait, async || check_rollout(&server.get(&path).await?)).await
}

fn check_rollout(stateful_set: &Value) -> Result<(), String> {
    let number = |path: &str| stateful_set.pointer(path).and_then(Value::as_u64).unwrap_or(0);
    let (all, updated, ready) =
        (number("/spec/replicas"), number("/status/updatedReplicas"), number("/status/readyReplicas"));
    let due = match stateful_set["spec"]["updateStrategy"]["type"].as_str() {
        Some("OnDelete") => 0,
        _ => all.saturating_sub(number("/spec/updateStrategy/rollingUpdate/partition")),
    };
    if number("/status/observedGeneration") < number("/metadata/generation") {
        Err("Kubernetes has not begun the update".to_owned())
    } else if updated < due || ready != all {
        Err(format!("of {all} pods, {updated} are updated and {ready} are ready"))
    } else {
        Ok(())
    }
}

async fn write_profile(args: &ProfileArgs) -> Result<(), Failure> {
    let secret = read_members_secret(&args.secret_file)?;
    let mut members = args.members.iter().cycle();
    let signed = retry(args.wait, async || {
        request_administrator(members.next().expect("clap requires a member"), &secret).await
    })
    .await?;
    let addresses: Vec<_> = args.members.iter().map(ToString::to_string).collect();
    let profile = Profile::new(format!("quire://{}", addresses.join(",")))
        .authority_pem(signed.authority_pem)
        .identity_pem(signed.certificate_pem, signed.key_pem);
    Ok(profile.save(&args.out)?)
}

async fn publish_authority(
    choice: &ClusterChoice,
    AuthorityArgs { namespace, config_map, api }: &AuthorityArgs,
) -> Result<(), Failure> {
    let authority =
        connect::with_client(choice, async |client| Ok(client.admin().describe_authority().await?)).await?;
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/{config_map}");
    api.server()
        .patch(&path, &json!({ "data": { "ca.crt": authority.pem } }))
        .await
        .map_err(Failure::failed)?;
    output::note(&format!("the ConfigMap {config_map} holds the cluster's authority"));
    Ok(())
}

/// Repeats `attempt` for up to `wait`, and prints each new reason to wait.
async fn retry<T>(
    wait: Option<Duration>,
    mut attempt: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, Failure> {
    let (began, mut last_reason) = (Instant::now(), String::new());
    loop {
        match attempt().await {
            Err(why) if began.elapsed() < wait.unwrap_or_default() => {
                if why != last_reason {
                    output::note(&format!("waiting: {why}"));
                    last_reason = why;
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            outcome => return outcome.map_err(Failure::failed),
        }
    }
}
