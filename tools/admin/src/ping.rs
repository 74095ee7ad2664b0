//! `quire ping`: measures the connect time and round trip to each broker.

use std::time::{Duration, Instant};

use clap::Args;
use futures_util::future::join_all;
use quire_client::{Broker, BrokerId, Client, Error, Profile, Transport};
use quire_command::CommandFuture;
use quire_command::advice;
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Align, Palette, Table, counted};
use serde::Serialize;
use tokio::time::timeout;

/// Requests to each broker; the fastest counts.
const PINGS_PER_BROKER: usize = 5;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Check that every broker of the cluster responds.
#[derive(Debug, Args)]
pub struct PingArgs {
    #[command(flatten)]
    output: JsonArg,
}

struct PingTimes {
    broker: BrokerId,
    transport: Transport,
    /// Why the advertised address failed, if the broker responded at the profile's address instead.
    advertised_error: Option<String>,
    connect: Duration,
    round_trip: Duration,
}

/// Pings every broker at its advertised address. A broker behind a forwarded port responds only at the profile's address.
///
/// # Errors
/// If any broker does not respond.
pub fn run<'a>(choice: &'a ClusterChoice, args: &'a PingArgs) -> CommandFuture<'a> {
    Box::pin(execute(choice, args))
}

async fn execute(choice: &ClusterChoice, args: &PingArgs) -> Result<Exit, Failure> {
    let profile = choice.load()?;
    let client = connect::open(choice, &profile).await?;
    let cluster = client.admin().describe_cluster().await;
    client.close().await;
    let brokers = cluster?.brokers;
    if !args.output.json {
        let name = choice.name()?;
        output::note(&format!("profile {name}   {}", profile.address()));
    }
    let pings =
        brokers.iter().map(async |broker| (broker, ping(&profile, client.first_broker(), broker).await));
    let responses = join_all(pings).await;
    match args.output.json {
        true => responses
            .iter()
            .try_for_each(|(broker, response)| output::print_json(&to_json(broker, response)))?,
        false => output::print(&format_results(&responses, profile.address(), Palette::stdout()))?,
    }
    let silent = responses.iter().filter(|(_, response)| response.is_err()).count() as u64;
    match silent {
        0 => Ok(Exit::Done),
        silent => Err(Failure::failed(format!("{} without an answer", counted(silent, "broker")))
            .hint(format!("see what that means for the cluster: {}", advice!("cluster status")))),
    }
}

async fn ping(profile: &Profile, first_broker: BrokerId, broker: &Broker) -> Result<PingTimes, String> {
    let error = match ping_at(profile.clone().at(format!("quire://{}", format_address(broker)))).await {
        Err(error) if broker.id == first_broker => error,
        response => return response,
    };
    match ping_at(profile.clone()).await {
        Ok(times) if times.broker == broker.id => Ok(PingTimes { advertised_error: Some(error), ..times }),
        _ => Err(error),
    }
}

async fn ping_at(profile: Profile) -> Result<PingTimes, String> {
    connect::wait_for_lookups(&profile).await;
    match timeout(RESPONSE_TIMEOUT, measure_round_trip(profile)).await {
        Ok(response) => response.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no answer in {RESPONSE_TIMEOUT:?}")),
    }
}

async fn measure_round_trip(profile: Profile) -> Result<PingTimes, Error> {
    let begun = Instant::now();
    let client = Client::connect_with(profile).await?;
    let connect = begun.elapsed();
    let mut round_trip = Duration::MAX;
    for _ in 0..PINGS_PER_BROKER {
        let begun = Instant::now();
        client.admin().describe_cluster().await?;
        round_trip = round_trip.min(begun.elapsed());
    }
    client.close().await;
    let (broker, transport) = (client.first_broker(), client.transport());
    Ok(PingTimes { broker, transport, advertised_error: None, connect, round_trip })
}

fn format_address(broker: &Broker) -> String {
    match broker.host.contains(':') {
        true => format!("[{}]:{}", broker.host, broker.port),
        false => format!("{}:{}", broker.host, broker.port),
    }
}

/// `fallback` is the address from the profile or `--broker`.
fn format_results(
    responses: &[(&Broker, Result<PingTimes, String>)],
    fallback: &str,
    palette: Palette,
) -> String {
    let mut table = Table::new(&[
        ("BROKER", Align::Right),
        ("ADDRESS", Align::Left),
        ("TRANSPORT", Align::Left),
        ("CONNECTED", Align::Right),
        ("ROUND TRIP", Align::Right),
    ]);
    let millis = |time: Duration| format!("{:.1} ms", time.as_secs_f64() * 1000.0);
    for (broker, response) in responses {
        let mut cells = vec![broker.id.to_string(), format_address(broker)];
        match response {
            Ok(times) => {
                cells.extend([
                    times.transport.name().to_owned(),
                    millis(times.connect),
                    millis(times.round_trip),
                ]);
                if let Some(why) = &times.advertised_error {
                    let warning =
                        format!("! reached at {fallback}, but not at its advertised address: {why}");
                    cells.push(palette.warning(&warning).into_owned());
                }
            }
            Err(why) => {
                let warning = palette.warning(&format!("! {why}")).into_owned();
                cells.extend(["-".to_owned(), "-".to_owned(), "-".to_owned(), warning]);
            }
        }
        table.row(cells);
    }
    table.render(palette)
}

#[derive(Serialize)]
struct PingJson<'a> {
    broker: u32,
    host: &'a str,
    port: u16,
    transport: Option<&'static str>,
    connect_us: Option<u64>,
    round_trip_us: Option<u64>,
    error: Option<&'a str>,
    advertised_error: Option<&'a str>,
}

fn to_json<'a>(broker: &'a Broker, response: &'a Result<PingTimes, String>) -> PingJson<'a> {
    let micros =
        |time: fn(&PingTimes) -> Duration| response.as_ref().ok().map(|times| time(times).as_micros() as u64);
    PingJson {
        broker: broker.id.0,
        host: &broker.host,
        port: broker.port,
        transport: response.as_ref().ok().map(|times| times.transport.name()),
        connect_us: micros(|times| times.connect),
        round_trip_us: micros(|times| times.round_trip),
        error: response.as_ref().err().map(String::as_str),
        advertised_error: response.as_ref().ok().and_then(|times| times.advertised_error.as_deref()),
    }
}
