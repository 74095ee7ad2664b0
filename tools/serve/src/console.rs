//! `quire console`: serves the web console with the user's profile, or for a team whose members sign in.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use quire_client::{Client, Profile, ProfileError};
use quire_command::CommandFuture;
use quire_command::choice::{ClusterChoice, name_in_any_directory};
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Palette};
use quire_command::schema::SchemaArgs;
use quire_command::signals::StopSignals;
use quire_command::{advice, connect, time};
use quire_console::{
    Console, LoginOptions, Options, PublicUrl, SessionTimes, SharedConsole, TlsFiles, read_pem,
};
use quire_node::config::listen_address;
use serde::Serialize;

/// Serve the web console: health, records, groups, replay and brokers.
#[derive(Debug, Args)]
#[command(after_help = "\
The console uses your profile, so it shows and changes what you may. The printed link signs in one browser; the console then
prints the link for the next one.

That console serves plain HTTP. With an address other than loopback, put it behind a proxy with TLS, or publish a container's
port on loopback only.

With --login a team shares the console. Each person signs in with a user and its password, and has that user's permissions. The
console needs only the cluster's address and authority, from the profile or from --broker and --authority.

Ctrl-C stops it.")]
pub struct ConsoleArgs {
    /// Listen here; port 0 takes any free one [default: 127.0.0.1:9640 or a free port]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    listen: Option<SocketAddr>,
    /// Also serve requests for this host name, such as that of a proxy; can be repeated
    #[arg(long, value_name = "NAME", value_parser = parse_host_name, conflicts_with = "login")]
    allow_host: Vec<String>,
    /// Refuse every change
    #[arg(long)]
    read_only: bool,
    #[command(flatten)]
    output: JsonArg,
    #[command(flatten)]
    shared: SharedArgs,
    #[command(flatten)]
    schema: SchemaArgs,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "A console for a team")]
struct SharedArgs {
    /// Let each person sign in with their own user and password
    #[arg(long)]
    login: bool,
    /// Trust the brokers of this authority (PEM), and use no profile; needs --broker
    #[arg(long, value_name = "FILE", requires = "login")]
    authority: Option<PathBuf>,
    /// Serve HTTPS with this certificate and its issuers (PEM); a renewed file needs no restart
    #[arg(long, value_name = "FILE", requires = "login", requires = "tls_key")]
    tls_certificate: Option<PathBuf>,
    /// The certificate's private key (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_certificate")]
    tls_key: Option<PathBuf>,
    /// The address that browsers use, such as https://console.example.com of a proxy with TLS
    #[arg(long, value_name = "URL", requires = "login")]
    public_url: Option<PublicUrl>,
    /// End a session that was not used for this long
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = parse_session_time, requires = "login")]
    session_idle: Duration,
    /// End every session this long after its sign-in
    #[arg(long, value_name = "DURATION", default_value = "12h", value_parser = parse_session_time, requires = "login")]
    session_max: Duration,
}

#[derive(Serialize)]
struct LinkJson<'a> {
    link: &'a str,
}

/// Runs until Ctrl-C or SIGTERM.
///
/// # Errors
/// If the cluster is unreachable or the address is not available.
pub fn run<'a>(choice: &'a ClusterChoice, args: &'a ConsoleArgs) -> CommandFuture<'a> {
    Box::pin(execute(choice, args))
}

async fn execute(choice: &ClusterChoice, args: &ConsoleArgs) -> Result<Exit, Failure> {
    let options = Options {
        listen: args.listen,
        hosts: args.allow_host.clone(),
        is_read_only: args.read_only,
        decoder: args.schema.decoder(choice, None).await?,
        ..Options::default()
    };
    if args.shared.login {
        return run_shared(choice, args, options).await;
    }
    connect::with_client(choice, async |client| {
        let mut stop = StopSignals::listen()?;
        // The default profile may change while the console runs.
        let console = Console::bind(Options {
            choice: ClusterChoice {
                profile: choice.name().ok().as_deref().map(name_in_any_directory),
                ..choice.clone()
            },
            ..options
        })
        .await?;
        warn_if_exposed(args.listen);
        print_link(args, &console.link(), "open this link in a browser; it works once")?;
        tokio::select! {
            () = serve(console, client.clone()) => {}
            () = stop.stop() => {}
        }
        Ok(Exit::Done)
    })
    .await
}

/// The commands on its pages select no cluster, because people run them with their own profiles.
async fn run_shared(choice: &ClusterChoice, args: &ConsoleArgs, options: Options) -> Result<Exit, Failure> {
    let (mut stop, shared) = (StopSignals::listen()?, &args.shared);
    // The default profile may change while the console runs.
    let choice = ClusterChoice { profile: choice.name().ok(), ..choice.clone() };
    let authority = shared.authority.clone();
    let login = LoginOptions {
        load_profile: Arc::new(move || load_without_credentials(&choice, authority.as_deref())),
        tls: shared
            .tls_certificate
            .clone()
            .zip(shared.tls_key.clone())
            .map(|(certificate, key)| TlsFiles { certificate, key }),
        public_url: shared.public_url.clone(),
        times: SessionTimes { idle: shared.session_idle, max: shared.session_max },
    };
    let console = SharedConsole::bind(options, login).await?;
    print_link(args, console.link(), "people sign in there with their user and password")?;
    console.serve_until(stop.stop()).await;
    Ok(Exit::Done)
}

fn load_without_credentials(choice: &ClusterChoice, authority: Option<&Path>) -> Result<Profile, Failure> {
    let Some(file) = authority else {
        let profile = choice.load()?.identity_pem("", "");
        profile.check()?;
        return Ok(profile);
    };
    let address = choice
        .broker_address
        .as_ref()
        .ok_or_else(|| Failure::usage("--authority needs --broker HOST:PORT"))?;
    let certificates = read_pem(file, quire_base::tls::read_certificates)?;
    let authority: String =
        certificates.iter().map(|der| quire_protocol::pem::encode("CERTIFICATE", der)).collect();
    let profile = choice.with_transport(Profile::new(address).authority_pem(authority));
    profile.check().map_err(|error| match error {
        ProfileError::Invalid { why, .. } => Failure::usage(format!("cannot use {}: {why}", file.display()))
            .hint(format!(
                "an administrator gets the file with: {}",
                advice!("cluster authority show --pem")
            )),
        error => error.into(),
    })?;
    Ok(profile)
}

fn print_link(args: &ConsoleArgs, link: &str, advice: &str) -> Result<(), Failure> {
    if args.output.json {
        output::print_json(&LinkJson { link })?;
    } else {
        output::print(&format!("{link}\n"))?;
        output::note(&format!("{advice}     Ctrl-C stops"));
    }
    Ok(())
}

/// Serves the console, and prints the next link after each sign-in.
pub async fn serve(console: Console, client: Client) {
    let print_link = |link: &str| {
        output::note(&format!(
            "console: a browser signed in; link for the next one: {}",
            Palette::stderr().bold(link)
        ));
    };
    console.serve(client, print_link).await;
}

/// Prints a warning if the console listens on an address other than loopback.
pub(crate) fn warn_if_exposed(listen: Option<SocketAddr>) {
    if let Some(address) = listen.filter(|address| !address.ip().is_loopback()) {
        output::note(&format!(
            "warning: other machines can reach {address}, and the console does not encrypt"
        ));
    }
}

fn parse_session_time(text: &str) -> Result<Duration, String> {
    Some(time::parse_duration(text)?)
        .filter(|time| time.as_secs() > 0)
        .ok_or_else(|| "a session lasts at least 1s".to_owned())
}

fn parse_host_name(name: &str) -> Result<String, String> {
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    is_name.then(|| name.to_owned()).ok_or_else(|| "expected a host name without scheme and port".to_owned())
}
