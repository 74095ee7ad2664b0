//! `quire broker`: runs a production broker.

use std::io::IsTerminal;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quire_admin::cluster;
use quire_base::whole_file;
use quire_broker::{Broker, ClientAddresses, Config, InvalidToken, JoinToken};
use quire_client::Profile;
use quire_command::CommandFuture;
use quire_command::advice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::path_parser;
use quire_command::output;
use quire_command::signals::{self, StopSignals};
use quire_node::config::{FirstStart, HostPort, listen_address};
use quire_node::mirror_source::Source;
use quire_node::progress::StartProgress;
use quire_protocol::command;
use quire_protocol::limits;

use crate::embedded::{self, CLIENT_PROFILE};
use crate::ownership;
use crate::secret_file;
use crate::systemd;

/// The file in a data directory with the token for the second broker of a cluster.
const JOIN_TOKEN_FILE: &str = "join-token";

/// Run a broker: a cluster of one, or one of several.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("place").required(true).multiple(true).args(["config", "data"]))]
#[command(after_help = "\
A cluster in three commands: 'quire broker --init --data DIR' founds it and writes a join token, then 'quire broker
--join HOST:PORT --token-file FILE --data DIR' twice, each on its own machine. HOST:PORT is where clients connect to a broker of
the cluster. A token lets one broker in; 'quire cluster token' makes more. Both flags act at the first start only: later
starts read the cluster from the data directory.

Without an operator, as in containers: give every broker the same --members and the same secret, at every start. A broker
with an empty data directory joins, under its old id if it has lost its disk. The first member founds the cluster once all
others report an empty directory too.

Without these flags the broker is a cluster of one. Others can join it; it listens for them on loopback until --peer-listen
names an address that other machines reach.

The file overrides the defaults, environment variables QUIRE_<SECTION>_<KEY> override the file, flags override both.
config/quire.toml in the sources lists every option. SIGTERM and Ctrl-C stop the broker cleanly; systemd is notified when
it is ready or has waited 10 s for other brokers, and when it stops (Type=notify). WatchdogSec= ends a broker with a
stalled thread. Exit code 5 asks for a restart: the metadata log has failed.")]
pub struct BrokerArgs {
    /// The configuration file [default: the defaults, with --data]
    #[arg(short, long, value_name = "FILE", value_parser = path_parser())]
    config: Option<PathBuf>,
    /// Keep data here; overrides the file
    #[arg(long, value_name = "DIR", value_parser = path_parser())]
    data: Option<PathBuf>,
    /// Listen for clients here; overrides the file
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    listen: Option<SocketAddr>,
    /// Serve metrics and health here; overrides the file
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    admin: Option<SocketAddr>,
    /// Listen for the other brokers of a cluster here; overrides the file
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    peer_listen: Option<SocketAddr>,
    /// Listen for Kafka's clients here, on loopback; they have the permissions of "anonymous"
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    kafka: Option<SocketAddr>,
    /// Serve no metrics and health
    #[arg(long, conflicts_with = "admin")]
    no_admin: bool,
    /// Found a cluster; writes a join token to the file join-token in the data directory
    #[arg(long, conflicts_with = "join")]
    init: bool,
    /// Join the cluster of the broker that clients reach here
    #[arg(long, value_name = "HOST:PORT")]
    join: Option<HostPort>,
    /// The token to join with; other users can see it in the process list, unlike the variable or --token-file
    #[arg(long, env = "QUIRE_JOIN_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    token: Option<String>,
    /// Read the token from this file; overrides --token
    #[arg(long, value_name = "FILE", requires = "join", value_parser = path_parser())]
    token_file: Option<PathBuf>,
    /// Found or join the cluster of these brokers; each entry is a broker's network.advertise
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', conflicts_with_all = ["init", "join"])]
    members: Vec<HostPort>,
    /// Read the members' shared secret, at least 32 characters, from this file [default: the variable QUIRE_JOIN_SECRET]
    #[arg(long, value_name = "FILE", requires = "members", value_parser = path_parser())]
    secret_file: Option<PathBuf>,
    /// Only check the configuration, its certificates and keys, and the keys of its OAuth issuer
    #[arg(long)]
    check: bool,
    /// Log in JSON, one object a line
    #[arg(long)]
    pub log_json: bool,
    /// Stop cleanly when standard input ends too, so that the broker does not outlive its parent process
    #[arg(long, hide = true)]
    stop_on_eof: bool,
}

impl BrokerArgs {
    fn load_config(&self) -> Result<Config, Failure> {
        let loaded = match &self.config {
            Some(file) => Config::load(file),
            None => Config::from_env(),
        };
        let mut config = loaded.map_err(|error| {
            Failure::usage(error.to_string())
                .hint("config/quire.toml in the sources lists every option with its default")
        })?;
        if let Some(data) = &self.data {
            config.broker.data_dir.clone_from(data);
        }
        if let Some(listen) = self.listen {
            config.network.listen = listen;
        }
        if let Some(listen) = self.peer_listen {
            config.network.peer_listen = listen;
            config.network.expects_peers = true;
        }
        if let Some(listen) = self.kafka {
            config.kafka.listen_at(listen).map_err(|error| Failure::usage(error.to_string()))?;
        }
        config.admin_listen = self.admin.or(config.admin_listen).filter(|_| !self.no_admin);
        config.cluster.first_start = match &self.join {
            Some(at) => FirstStart::Join { at: at.clone(), token: self.token()? },
            None if self.init => FirstStart::Found,
            None => FirstStart::Alone,
        };
        if !self.members.is_empty() {
            let set = config.set_members(&self.members, &self.secret()?);
            set.map_err(|error| Failure::usage(error.to_string()))?;
        }
        Ok(config)
    }

    fn secret(&self) -> Result<String, Failure> {
        match &self.secret_file {
            // The error omits the argument, which may be the secret itself.
            Some(file) if !file.exists() => {
                Err(Failure::usage("the file given to --secret-file does not exist")
                    .hint("it takes a path; pass the secret itself in QUIRE_JOIN_SECRET"))
            }
            Some(file) => read_members_secret(file),
            None => std::env::var("QUIRE_JOIN_SECRET").map_err(|_| {
                Failure::usage("--members needs a secret: --secret-file FILE or QUIRE_JOIN_SECRET")
                    .hint("make one for all brokers: openssl rand -hex 32")
            }),
        }
    }

    /// Parses the token here because clap would echo an invalid one in its error.
    fn token(&self) -> Result<JoinToken, Failure> {
        let (origin, text) = match (&self.token_file, &self.token) {
            (Some(file), _) => (file.display().to_string(), read_token(file)?),
            (None, Some(text)) if !text.trim().is_empty() => {
                ("--token or QUIRE_JOIN_TOKEN".into(), text.clone())
            }
            _ => {
                return Err(Failure::usage(
                    "--join needs a token: --token-file FILE, QUIRE_JOIN_TOKEN or --token",
                )
                .hint(format!("create one: {}", advice!("cluster token"))));
            }
        };
        text.parse().map_err(|error| Failure::usage(format!("{origin}: {error}")))
    }
}

fn read_token(file: &Path) -> Result<String, Failure> {
    if !file.exists() && file.to_string_lossy().parse::<JoinToken>() != Err(InvalidToken::Other) {
        return Err(Failure::usage("--token-file takes a file, and got a token").hint("use --token"));
    }
    whole_file::read_secret(file).map_err(|error| Failure::file(file, &error))
}

/// This secret may have several lines, as `openssl rand -base64 64` prints them.
pub(crate) fn read_members_secret(file: &Path) -> Result<String, Failure> {
    whole_file::read_text(file, limits::CONFIG_FILE_BYTES_MAX).map_err(|error| Failure::file(file, &error))
}

/// Runs the broker until SIGTERM or Ctrl-C, then drains it.
///
/// # Errors
/// If the configuration is invalid, or the broker cannot start.
pub fn run<'a>(args: &'a BrokerArgs) -> CommandFuture<'a> {
    Box::pin(execute(args))
}

async fn execute(args: &BrokerArgs) -> Result<Exit, Failure> {
    let config = args.load_config()?;
    if args.check {
        let checked = args.config.as_ref().map_or("the environment".into(), |file| file.to_string_lossy());
        config.archive.open().map_err(Failure::usage)?;
        let mut warnings = quire_broker::check_tls_files(&config)
            .await
            .map_err(|error| Failure::usage(error.to_string()))?;
        for (name, settings) in &config.mirror_sources {
            if let Err(error) = Source::new(name.as_str(), settings.clone()).check_files().await {
                warnings.push(format!("the broker would start, but could not mirror: {error}"));
            }
        }
        if let Some(Err(error)) = config.admin_token_file.as_deref().map(quire_base::http::read_bearer_token)
        {
            warnings.push(format!("the broker would start, but serve no metrics: {error}"));
        }
        warnings.extend(quire_node::oauth::check_issuer(config).await.map_err(Failure::usage)?);
        let traces = quire_node::traces::variables_error();
        warnings.extend(traces.map(|why| format!("the broker would start, but export no traces: {why}")));
        for warning in &warnings {
            output::note(&format!("warning: {warning}"));
        }
        if warnings.is_empty() {
            output::note(&format!("{checked}: fine"));
        }
        return Ok(Exit::Done);
    }
    let mut stop = StopSignals::listen()?;
    signals::ignore_hangup()?;
    let data = config.broker.data_dir.clone();
    let advertised = config.network.advertise.clone();
    let is_new = embedded::is_new_data_dir(&data);
    ownership::warn_if_root_in_foreign_directory(&data);
    let progress = StartProgress::default();
    systemd::spawn_watchdog_notifier(progress.clone());
    let starting =
        Broker::from_config_on_disk(config, quire_drill::slow_disk::broker_disk(), progress.clone());
    let started = tokio::select! {
        started = embedded::start(starting, &mut stop) => started.map_err(|failure| ownership::explain_failed_start(failure, &data))?,
        never = systemd::report_start(&progress) => match never {},
    };
    let Some(broker) = started else { return Ok(Exit::Done) };
    if is_new {
        let absolute = std::path::absolute(&data).unwrap_or_else(|_| data.clone());
        output::note(&format!("new data directory created at {}", absolute.display()));
    }
    let address = advertised
        .map_or_else(|| embedded::connect_address(broker.address()).to_string(), |at| at.to_string());
    let profile = LocalProfile::save(&broker, &data, &address);
    print_ready(args, &broker, &data, &address).await?;
    if let Some(kafka) = broker.kafka_address() {
        output::note(&format!(
            "Kafka's clients are served on {kafka}; '{}' gives them permissions",
            advice!("acl add")
        ));
    }
    systemd::report_ready(progress.phase());
    let mut failure = None;
    tokio::select! {
        why = broker.failed() => failure = Some(why),
        () = stop.stop() => {}
        () = wait_for_stdin_eof(), if args.stop_on_eof => {}
        () = LocalProfile::keep_updated(profile, &broker) => {}
    }
    systemd::report_stopping();
    stop.exit_on_next_ctrl_c();
    let report = broker.shutdown().await;
    output::note(&embedded::format_shutdown(&report));
    if let Some(why) = failure {
        output::note(&format!(
            "error: the metadata log failed: {why}\n  check the disk, and start the broker again"
        ));
        return Ok(Exit::Restart);
    }
    Ok(if report.clean { Exit::Done } else { Exit::Failed })
}

/// Discards standard input until it ends or a read fails.
async fn wait_for_stdin_eof() {
    let _ = tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await;
}

/// The client profile in the data directory, with which local tools reach the cluster.
struct LocalProfile {
    file: PathBuf,
    profile: Profile,
    /// This broker's client address.
    address: String,
    addresses: ClientAddresses,
    written: Vec<HostPort>,
}

impl LocalProfile {
    fn save(broker: &Broker, data: &Path, address: &str) -> LocalProfile {
        let addresses = broker.client_addresses();
        let kept = LocalProfile {
            file: data.join(CLIENT_PROFILE),
            profile: embedded::profile(broker),
            address: address.to_owned(),
            written: addresses.now(),
            addresses,
        };
        kept.write();
        kept
    }

    fn write(&self) {
        let others = self.written.iter().map(ToString::to_string);
        let profile = self.profile.clone().at(cluster::bootstrap_list(&self.address, others));
        embedded::save_profile(&profile, &self.file);
    }

    /// Rewrites the file whenever the brokers' addresses, the certificate or the authorities change. Never returns.
    async fn keep_updated(mut kept: LocalProfile, broker: &Broker) {
        const CHECK_INTERVAL: Duration = Duration::from_secs(1);
        loop {
            let changed =
                tokio::time::timeout(CHECK_INTERVAL, kept.addresses.others_than(&kept.written)).await;
            let profile = embedded::profile(broker);
            if changed.is_err() && profile == kept.profile {
                continue;
            }
            kept.written = changed.unwrap_or(kept.written);
            kept.profile = profile;
            kept.write();
        }
    }
}

/// Prints the broker's id and address. For a new cluster, saves a join token and prints the join command.
async fn print_ready(args: &BrokerArgs, broker: &Broker, data: &Path, address: &str) -> Result<(), Failure> {
    let id = broker.id();
    let served = describe_listener(broker.address(), address);
    if !args.init && args.members.len() < 2 && broker.client_addresses().now().len() < 2 {
        output::note(&format!("standalone broker {id} serves clients on {served}"));
        output::note(&format!("clients: {}", advice!("cluster profile --data {}", data.display())));
        return Ok(());
    }
    output::note(&format!("broker {id} of cluster {} serves clients on {served}", broker.cluster_id()));
    if !args.init {
        return Ok(());
    }
    let file = data.join(JOIN_TOKEN_FILE);
    if file.exists() {
        output::note(&format!(
            "--init did its work at the first start; '{}' makes a join token",
            advice!("cluster token")
        ));
        return Ok(());
    }
    let token = broker.join_token(limits::TOKEN_AGE_DEFAULT).await.map_err(|error| {
        Failure::failed(error.to_string())
            .hint(format!("'{}' makes one once the cluster is healthy", advice!("cluster token")))
    })?;
    secret_file::write(&file, &format!("{token}\n"))?;
    // Output that is not a terminal is probably logged, so it must not contain the token.
    let with = match std::io::stderr().is_terminal() {
        true => format!("--token {token}"),
        false => format!("--token-file {}", output::shell_quote(&file.to_string_lossy())),
    };
    output::note(&format!(
        "the next broker joins within {} hours with: {}",
        limits::TOKEN_AGE_DEFAULT.as_secs() / 3600,
        command!("broker --join {}", address).flags(&with).flags("--data DIR")
    ));
    output::note(&format!("clients: {}", advice!("cluster profile --data {}", data.display())));
    Ok(())
}

/// Adds the listener's address if it is not the one that clients are given, because it decides who can connect.
fn describe_listener(listener: SocketAddr, address: &str) -> String {
    match listener.ip().is_unspecified() {
        true => format!("{address}, and listens on every network interface ({listener})"),
        false if listener.to_string() == address => address.to_owned(),
        false => format!("{address}, and listens on {listener}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(config: &str, flags: &[&str]) -> (tempfile::TempDir, BrokerArgs) {
        #[derive(clap::Parser)]
        struct Wrapper {
            #[command(flatten)]
            args: BrokerArgs,
        }
        let dir = tempfile::tempdir().expect("a temporary folder");
        let file = dir.path().join("quire.toml");
        std::fs::write(&file, config).expect("it can be written");
        let line = ["broker", "--config"].map(Into::into).into_iter().chain([file.into_os_string()]);
        let args = <Wrapper as clap::Parser>::parse_from(line.chain(flags.iter().map(Into::into))).args;
        (dir, args)
    }

    #[test]
    fn the_ready_line_names_a_listener_that_differs_from_the_clients_address() {
        for (listener, address, added) in [
            ("127.0.0.1:1", "127.0.0.1:1", ""),
            ("0.0.0.0:1", "127.0.0.1:1", ", and listens on every network interface (0.0.0.0:1)"),
            ("127.0.0.1:1", "example.com:2", ", and listens on 127.0.0.1:1"),
        ] {
            assert_eq!(
                describe_listener(listener.parse().expect("an address"), address),
                format!("{address}{added}")
            );
        }
    }

    #[test]
    fn flags_override_the_file() {
        let (_dir, args) =
            args("[network]\nlisten = \"127.0.0.1:1\"\n", &["--listen", "127.0.0.1:2", "--data", "/x"]);
        let config = args.load_config().expect("valid");
        assert_eq!(config.network.listen.port(), 2);
        assert_eq!(config.broker.data_dir, PathBuf::from("/x"));
    }

    #[test]
    fn mistyped_option_suggests_nearest_name() {
        let (_dir, args) = args("[network]\nlissten = \"127.0.0.1:1\"\n", &[]);
        let failure = args.load_config().expect_err("mistyped");
        assert_eq!(failure.exit(), Exit::Usage);
        assert!(failure.to_string().contains("did you mean \"network.listen\"?"), "{failure}");
    }
}
