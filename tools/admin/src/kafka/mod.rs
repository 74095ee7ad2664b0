//! `quire kafka`: helps Kafka's clients to connect.

mod snippets;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use quire_base::names::timeout_after_lookup;
use quire_base::tls::read_certificates;
use quire_client::DEFAULT_PORT;
use quire_command::CommandFuture;
use quire_command::choice::ClusterChoice;
use quire_command::cluster_flags::with_cluster_flags;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::{JsonArg, path_parser};
use quire_command::output;
use quire_node::config::{HostPort, KafkaSecurity};
use quire_node::kafka_probe::KafkaProbe;
use quire_protocol::pem;
use serde_json::json;

use crate::user::password;
use snippets::Library;

/// Replaces the password in printed settings.
const PASSWORD_PLACEHOLDER: &str = "PASSWORD";

/// How long `client-config` waits for the broker list, which is optional.
const BROKER_LIST_TIMEOUT: Duration = Duration::from_secs(3);

const ADD_ROOT_CA_HINT: &str = "give the root with --ca-file ROOT.pem, or append it to tls.certificate and to 'authority' in the profile";

/// What to do for Kafka's clients.
#[derive(Debug, Subcommand)]
pub enum KafkaCommand {
    /// Print the settings of a client library, with the certificates of the profile
    ClientConfig(ConfigArgs),
    /// Connect as a client does, also to each broker that it is sent to; exit code 1 if one fails
    Check(CheckArgs),
}

/// A listener, and how clients get in.
#[derive(Debug, Args)]
struct ListenerArgs {
    /// A listener for Kafka's clients
    #[arg(value_name = "HOST:PORT", default_value = "127.0.0.1:9092")]
    listener: HostPort,
    /// As in kafka.security: plaintext, tls, mtls, sasl_tls or sasl_plaintext [default: sasl_tls with --user, else plaintext]
    #[arg(long, value_name = "KIND")]
    security: Option<KafkaSecurity>,
    /// The user that logs in with a password
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Certificates (PEM) to trust beside those of the profile, such as your company's root
    #[arg(long, value_name = "FILE", value_parser = path_parser())]
    ca_file: Option<PathBuf>,
}

/// Whose settings to print.
#[derive(Debug, Args)]
#[command(after_help = "\
The bootstrap servers are HOST:PORT and the other brokers that this listener names. With --user the listener names them only after a
login, so give --password-file; the password is not printed.

Examples:
  quire kafka client-config log-1:9092 --for java --user billing
  quire kafka client-config --for python --security mtls --profile ./app.toml")]
pub struct ConfigArgs {
    #[command(flatten)]
    target: ListenerArgs,
    /// The client library
    #[arg(long = "for", value_name = "LIBRARY")]
    library: Library,
    #[command(flatten)]
    password: password::Source,
}

/// What to check.
#[derive(Debug, Args)]
pub struct CheckArgs {
    #[command(flatten)]
    target: ListenerArgs,
    #[command(flatten)]
    password: password::Source,
    #[command(flatten)]
    output: JsonArg,
}

/// Runs a `kafka` subcommand.
///
/// # Errors
/// If the flags conflict, the profile cannot be read, or the connection to the listener fails.
pub fn run<'a>(choice: &'a ClusterChoice, command: &'a KafkaCommand) -> CommandFuture<'a> {
    Box::pin(execute(choice, command))
}

async fn execute(choice: &ClusterChoice, command: &KafkaCommand) -> Result<Exit, Failure> {
    match command {
        KafkaCommand::ClientConfig(args) => client_config(choice, args).await.map(|()| Exit::Done),
        KafkaCommand::Check(args) => check(choice, args).await,
    }
}

async fn client_config(choice: &ClusterChoice, args: &ConfigArgs) -> Result<(), Failure> {
    // The default profile is most often the administrator's.
    if args.target.security == Some(KafkaSecurity::Mtls) && choice.explicit_profile().is_none() {
        return Err(Failure::usage("these settings contain a profile's key")
            .hint("name the profile: --profile ./USER.toml"));
    }
    let mut access = args.target.build_probe(choice, || Ok(PASSWORD_PLACEHOLDER.to_owned()))?;
    if args.library.uses_openssl()
        && let Some(issuer) = access.add_system_roots()
    {
        output::note(&format!("warning: {}", missing_root_warning(&issuer)));
        output::note(ADD_ROOT_CA_HINT);
    }
    if access.login.is_some() {
        output::note(&format!("replace {PASSWORD_PLACEHOLDER} with the user's password"));
        warn_if_plaintext(args).await;
    }
    let servers = bootstrap_servers(choice, args).await?;
    // The settings hold a key, or a place for the password.
    if args.target.security == Some(KafkaSecurity::Mtls) || access.login.is_some() {
        crate::secret::make_stdout_private();
    }
    output::print(&args.library.settings(&servers, &access))
}

/// The settings keep their TLS and login, because anybody on the network could forge the response of a plaintext listener.
async fn warn_if_plaintext(args: &ConfigArgs) {
    // With a password, the request for the other brokers reports a mismatch.
    if args.password.is_given() {
        return;
    }
    let listener = &args.target.listener;
    if let Ok(Ok(_)) =
        timeout_after_lookup(&listener.host, BROKER_LIST_TIMEOUT, KafkaProbe::default().look(listener)).await
    {
        output::note(&format!(
            "warning: {listener} has neither TLS nor logins, so these settings fail there"
        ));
        output::note("leave out --user, or name another listener");
    }
}

/// The listener that was given, then those of the other brokers, so that a client can start while one broker is down.
async fn bootstrap_servers(choice: &ClusterChoice, args: &ConfigArgs) -> Result<Vec<String>, Failure> {
    let first = &args.target.listener;
    let view = if args.target.user.is_some() && !args.password.is_given() {
        Err("the listener names the others after a login: add --password-file FILE".to_owned())
    } else {
        let mut probe = args.target.build_probe(choice, || args.password.read_existing())?;
        probe.add_system_roots();
        let view = timeout_after_lookup(&first.host, BROKER_LIST_TIMEOUT, probe.look(first)).await;
        view.unwrap_or_else(|_| Err("no answer".into())).map_err(with_cluster_flags)
    };
    let mut servers = vec![first.to_string()];
    match view {
        Ok(view) => {
            let others = view.brokers.iter().filter(|(id, at)| *id != view.broker && at != first);
            servers.extend(others.map(|(_, at)| at.to_string()));
        }
        Err(why) => output::note(&format!("{first} is the only bootstrap server in these settings: {why}")),
    }
    Ok(servers)
}

async fn check(choice: &ClusterChoice, args: &CheckArgs) -> Result<Exit, Failure> {
    let mut probe = args.target.build_probe(choice, || args.password.read_existing())?;
    let first = &args.target.listener;
    // The brokers' certificate chains determine below whether a root is missing.
    probe.add_system_roots();
    let view = probe.look(first).await.map_err(|why| {
        Failure::failed(format!("{first}: {}", with_cluster_flags(why))).hint(match first.port {
            DEFAULT_PORT => "that is the port of Quire's own clients; Kafka's clients need a Kafka listener, usually on 9092",
            _ => "--security and --user choose how to connect",
        })
    })?;
    let looks = join_all(view.brokers.iter().map(|(_, at)| probe.look(at))).await;
    let mut exit = Exit::Done;
    let mut lacks_root = false;
    for ((id, at), look) in view.brokers.iter().zip(looks) {
        let problem = match look {
            Ok(other) if other.cluster != view.cluster => {
                Some("a broker of another cluster answers there".to_owned())
            }
            Ok(other) if other.broker != *id => Some(format!("broker {} answers there", other.broker)),
            // A bootstrap address may have a certificate of its own.
            Ok(other) => other.missing_root.as_ref().or(view.missing_root.as_ref()).map(|issuer| {
                lacks_root = true;
                missing_root_warning(issuer)
            }),
            Err(why) => Some(with_cluster_flags(why)),
        };
        match args.output.json {
            true => {
                output::print_json(&json!({ "broker": id, "address": at.to_string(), "problem": problem }))?
            }
            false => {
                output::print(&format!("broker {id} at {at}: {}\n", problem.as_deref().unwrap_or("answers")))?
            }
        }
        if problem.is_some() {
            exit = Exit::Failed;
        }
    }
    if lacks_root {
        output::note(ADD_ROOT_CA_HINT);
    } else if exit == Exit::Failed {
        output::note(&format!(
            "{first} sends clients to these addresses; each broker sets its own in kafka.advertise"
        ));
    }
    Ok(exit)
}

fn missing_root_warning(issuer: &str) -> String {
    format!(
        "the root certificate is missing: the chain ends before \"{issuer}\", so librdkafka and Node.js cannot verify the broker"
    )
}

impl ListenerArgs {
    fn build_probe(
        &self,
        choice: &ClusterChoice,
        password: impl FnOnce() -> Result<String, Failure>,
    ) -> Result<KafkaProbe, Failure> {
        let security = self.security.unwrap_or(if self.user.is_some() {
            KafkaSecurity::SaslTls
        } else {
            KafkaSecurity::Plaintext
        });
        if security.has_sasl() != self.user.is_some() {
            return Err(Failure::usage(
                "--user is needed for sasl_tls and sasl_plaintext, and for no other security",
            ));
        }
        if self.ca_file.is_some() && !security.has_tls() {
            return Err(Failure::usage("--ca-file needs TLS").hint("add --security tls, mtls or sasl_tls"));
        }
        let mut access = KafkaProbe::default();
        if security.has_tls() {
            let profile = choice.load()?;
            profile.check()?;
            let fields = json!(profile);
            // Profiles may indent their PEM blocks; other readers do not allow that.
            let pem = |name: &str| {
                let text = fields[name].as_str().map(str::trim).filter(|text| !text.is_empty());
                let text = text.ok_or_else(|| Failure::usage(format!("the profile has no {name}")))?;
                Ok::<String, Failure>(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
            };
            access.authority = Some(pem("authority")? + &self.read_extra_cas()?);
            if security == KafkaSecurity::Mtls {
                access.identity = Some((pem("certificate")?, pem("key")?));
            }
        }
        if let Some(user) = &self.user {
            access.login = Some((user.clone(), password()?));
        }
        Ok(access)
    }

    /// The certificates in `--ca-file`. Anything else in it, such as a key, must not reach the printed settings.
    fn read_extra_cas(&self) -> Result<String, Failure> {
        let Some(file) = &self.ca_file else { return Ok(String::new()) };
        let certificates = read_certificates(file).map_err(|error| match error.kind() {
            std::io::ErrorKind::InvalidData => Failure::usage(format!("{}: {error}", file.display())),
            _ => Failure::file(file, &error),
        })?;
        Ok(certificates.iter().map(|der| pem::encode("CERTIFICATE", der)).collect())
    }
}
