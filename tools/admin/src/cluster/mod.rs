//! `quire cluster`: cluster administration.

mod addresses;
pub mod authority;
pub mod defaults;
mod details;
mod dismiss;
pub mod elect;
pub mod operations;
pub mod ready;
pub mod rebalance;
pub mod tokens;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use quire_client::{Client, Profile};
use quire_command::CommandFuture;
use quire_command::advice;
use quire_command::choice::{ClusterChoice, with_stored_transport};
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::{JsonArg, path_parser};
use quire_command::local::{self, CLIENT_PROFILE};
use quire_command::output;
use tokio::time::timeout;

/// The default name of the profile that `quire cluster profile` writes.
const DEFAULT_PROFILE_NAME: &str = "cluster";

/// How long to wait for the broker list when writing a profile.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Gives a profile a new administrator's certificate, signed with the authority in a data directory. Only the broker's code can read that.
pub type RenewCertificate = fn(Profile, &Path) -> Profile;

/// The subcommands of `quire cluster` that send requests to brokers or write a profile.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show brokers and partitions; exit code 1 unless the cluster is healthy
    Status(JsonArg),
    /// Say whether the next broker of a rolling restart may stop; exit code 1 if not
    Ready(ready::ReadyArgs),
    /// Remove events, such as a possible loss of records, from the status and the alerts
    Dismiss(dismiss::DismissArgs),
    /// Make a token with which one broker can join; or list or withdraw tokens
    Token(tokens::TokenArgs),
    /// Write a profile that reaches the cluster through any of its brokers
    Profile(ProfileArgs),
    /// Show or replace the authority that signs certificates
    #[command(subcommand)]
    Authority(authority::AuthorityCommand),
    /// Show or change what new topics get: partitions, replicas, retention and other settings
    Defaults(defaults::DefaultsArgs),
    /// Move leaderships away from a broker
    Drain(operations::DrainArgs),
    /// Remove a broker that holds nothing, for good
    Remove(operations::RemoveArgs),
    /// Even out replicas and leaderships; shows the plan, and --execute runs it
    Rebalance(rebalance::RebalanceArgs),
    /// Elect leaders for all partitions without one, after damage or a restore from copies
    Elect(elect::ElectArgs),
}

/// A profile from a data directory, or one that there is.
#[derive(Debug, Args)]
#[command(after_help = "\
With --data it is named \"cluster\", or as --profile says, and used by default from then on. Its key has all permissions: on other
machines keep the profile as you keep a password.

Without --data the profile in use is brought up to date: it names the brokers that the cluster has now. Do that when
brokers have joined or left; with only one of them in the profile nothing is reached while that one is down.

Examples:
  quire cluster profile --data /var/lib/quire
  quire cluster profile")]
pub struct ProfileArgs {
    /// The data directory of a broker on this machine, standalone or of a cluster [default: the profile in use]
    #[arg(long, value_name = "DIR", value_parser = path_parser())]
    data: Option<PathBuf>,
    /// Where clients reach a broker of the cluster, if not where that broker says
    #[arg(long, value_name = "HOST:PORT", requires = "data")]
    address: Option<String>,
}

/// Runs a `cluster` subcommand.
///
/// # Errors
/// If a request fails, or a file cannot be read or written.
pub fn run<'a>(
    choice: &'a ClusterChoice,
    command: &'a ClusterCommand,
    renew: RenewCertificate,
) -> CommandFuture<'a> {
    Box::pin(execute(choice, command, renew))
}

async fn execute(
    choice: &ClusterChoice,
    command: &ClusterCommand,
    renew: RenewCertificate,
) -> Result<Exit, Failure> {
    let work = async |client: &Client| match command {
        ClusterCommand::Token(args) => tokens::run(client, args).await,
        ClusterCommand::Profile(_) => Ok(()),
        ClusterCommand::Status(_) | ClusterCommand::Ready(_) => Ok(()),
        ClusterCommand::Authority(command) => authority::run(client, command).await,
        ClusterCommand::Defaults(args) => defaults::run(client, args).await,
        ClusterCommand::Dismiss(args) => dismiss::run(client, args).await,
        ClusterCommand::Drain(args) => operations::drain(client, args).await,
        ClusterCommand::Remove(args) => operations::remove(client, args).await,
        ClusterCommand::Rebalance(args) => rebalance::run(client, args).await,
        ClusterCommand::Elect(args) => elect::run(client, args).await,
    };
    if let ClusterCommand::Status(args) = command {
        return connect::with_client(choice, async |client| operations::show_status(client, args.json).await)
            .await;
    }
    if let ClusterCommand::Ready(args) = command {
        return ready::run(choice, args).await;
    }
    if let ClusterCommand::Profile(args) = command {
        let written = match &args.data {
            Some(data) => write_profile(choice, renew(read_profile(data).await?, data), args).await,
            None => refresh_profile(choice).await,
        };
        return written.map(|()| Exit::Done);
    }
    connect::with_client(choice, work).await.map(|()| Exit::Done)
}

async fn write_profile(choice: &ClusterChoice, profile: Profile, args: &ProfileArgs) -> Result<(), Failure> {
    let profile = match args.address.as_ref().or(choice.broker_address.as_ref()) {
        Some(address) => profile.at(format!("quire://{}", address.trim_start_matches("quire://"))),
        None => profile,
    };
    connect::wait_for_lookups(&profile).await;
    let profile = match timeout(
        RESPONSE_TIMEOUT,
        fetch_broker_addresses(&choice.with_transport(profile.clone())),
    )
    .await
    {
        Ok(Ok(brokers)) => {
            let address = bootstrap_list(profile.address(), brokers);
            profile.at(address)
        }
        _ => {
            output::note("the cluster does not answer: the profile names the brokers that were known");
            profile
        }
    };
    let name = &choice.explicit_profile().unwrap_or_else(|| DEFAULT_PROFILE_NAME.to_owned());
    let earlier_default = Profile::default_name()
        .ok()
        .filter(|default| default != name && Profile::load(Some(default)).is_ok());
    keep_profile_of_other_cluster(&Profile::path(name)?, &profile)?;
    let path = with_stored_transport(profile.clone(), &Profile::path(name)?).save_as(name)?;
    Profile::make_default(name)?;

    output::note(&format!("profile {} reaches {} and is used by default", path.display(), profile.address()));
    if let Some(earlier) = earlier_default {
        output::note(&format!(
            "the default was {earlier}; to return to it: {}",
            advice!("profile use {}", earlier)
        ));
    }
    Ok(())
}

/// The profile may be this machine's only key to its cluster. A copy of a cluster has the same authority, but other addresses.
fn keep_profile_of_other_cluster(path: &Path, new: &Profile) -> Result<(), Failure> {
    let Ok(old) = Profile::load_file(path) else { return Ok(()) };
    let shares_address = split_addresses(old.address())
        .any(|address| split_addresses(new.address()).any(|other| other == address));
    if shares_address && old.has_same_authority(new) {
        return Ok(());
    }

    let kept = path.with_extension("toml.replaced");
    old.save(&kept)?;
    output::note(&format!(
        "this replaces a profile for {}, which is kept as {}",
        old.address(),
        kept.display()
    ));
    Ok(())
}

/// Updates the broker addresses in the current profile.
async fn refresh_profile(choice: &ClusterChoice) -> Result<(), Failure> {
    let profile = choice.load()?;
    let brokers = fetch_broker_addresses(&profile)
        .await
        .map_err(|error| connect::connect_failure(&profile, error).hint(choice.profile_hint()))?;
    let address = refreshed_address(profile.address(), &brokers);
    let profile = profile.at(address);
    let path = profile.file().expect("it was loaded");
    with_stored_transport(profile.clone(), path).save(path)?;
    output::note(&format!("profile {} reaches {}", path.display(), profile.address()));
    Ok(())
}

async fn fetch_broker_addresses(profile: &Profile) -> Result<Vec<String>, quire_client::Error> {
    let client = Client::connect_with(profile.clone()).await?;
    let described = client.admin().describe_cluster().await;
    client.close().await;
    let address = |broker: quire_client::Broker| {
        let host = if broker.host.contains(':') { format!("[{}]", broker.host) } else { broker.host };
        format!("{host}:{}", broker.port)
    };
    Ok(described?.brokers.into_iter().map(address).collect())
}

/// Returns a bootstrap list of `brokers`, known ones first. Stale addresses are dropped, unless none matches:
/// the profile may then use external names.
fn refreshed_address(known: &str, brokers: &[String]) -> String {
    let is_there = |address: &&str| brokers.iter().any(|broker| broker == address);
    let kept: Vec<_> = split_addresses(known).filter(is_there).collect();
    let known = if kept.is_empty() { known.to_owned() } else { kept.join(",") };
    bootstrap_list(&known, brokers.iter().cloned())
}

/// Joins `known` and `others` into one comma-separated bootstrap list without duplicates.
pub fn bootstrap_list(known: &str, others: impl IntoIterator<Item = String>) -> String {
    let mut all: Vec<String> = Vec::new();
    for address in split_addresses(known).map(str::to_owned).chain(others) {
        if !all.contains(&address) {
            all.push(address);
        }
    }
    format!("quire://{}", all.join(","))
}

fn split_addresses(address: &str) -> impl Iterator<Item = &str> {
    address.trim_start_matches("quire://").split(',').map(str::trim)
}

async fn read_profile(data: &Path) -> Result<Profile, Failure> {
    let file = data.join(CLIENT_PROFILE);
    // A new broker reports that it is ready a moment before it writes the file.
    let deadline = Instant::now() + Duration::from_secs(3);
    while !file.exists() && !local::is_new_data_dir(data) && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    if file.exists() {
        return Ok(Profile::load_file(&file)?);
    }
    if local::is_new_data_dir(data) {
        return Err(Failure::failed(format!("{} holds no broker", data.display()))
            .hint("name the data directory of a broker that was started on this machine"));
    }

    Err(Failure::failed(format!("{} is not there", file.display())).hint(format!(
        "start the broker once more, which writes it: {}",
        advice!("broker --data {}", data.display())
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn brokers(all: &[&str]) -> Vec<String> {
        all.iter().map(|address| (*address).to_owned()).collect()
    }

    #[test]
    fn an_address_has_every_broker_once() {
        let all = bootstrap_list("quire://a:1, b:1", brokers(&["b:1", "c:1"]));
        assert_eq!(all, "quire://a:1,b:1,c:1");
    }

    #[test]
    fn refreshed_profile_lists_current_brokers() {
        assert_eq!(
            refreshed_address("quire://b:1,gone:1", &brokers(&["a:1", "b:1", "c:1"])),
            "quire://b:1,a:1,c:1"
        );
        // If no address matches, the profile may use external names, so they are kept.
        assert_eq!(refreshed_address("quire://outside:1", &brokers(&["a:1"])), "quire://outside:1,a:1");
    }
}
