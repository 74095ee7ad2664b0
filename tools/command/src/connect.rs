//! Connects to a cluster, and maps client errors to messages, hints and exit codes.

use std::collections::BTreeSet;
use std::path::Path;

use quire_base::names;
use quire_base::tasks::join_all;
use quire_client::acl::{Operation, ResourceType};
use quire_client::{
    Address, Client, ClientConfig, ConsumeError, DEFAULT_PORT, Error, Profile, ProfileError, SendError,
    Transport,
};
use quire_protocol::{CollectBTree, ErrorCode};

use crate::advice;
use crate::choice::{ClusterChoice, IN_USE_PREFIX};
use crate::failure::{Exit, Failure};
use crate::local::ADMIN_PORT;

/// The data directory of a broker that runs as a service.
const SERVICE_DATA_DIR: &str = "/var/lib/quire";
const CLIENT_ID_VARIABLE: &str = "QUIRE_CLIENT_ID";
const HINT_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(2);
/// A first connection that takes this long suggests that a name server is down.
const SLOW_CONNECT_TIME: std::time::Duration = std::time::Duration::from_secs(2);
const STARTING_BROKER_HINT: &str =
    "a starting broker does not answer until it has a quorum: if most brokers are down, start them too";
/// The usual TCP ports of Kafka's listeners.
const KAFKA_PORTS: &[u16] = &[9092, 9093, 9094, 19092, 29092];

/// Connects, runs `work`, and always closes the client: a stopping broker waits for open connections.
///
/// # Errors
/// If the profile is missing, connecting fails, or `work` fails.
pub async fn with_client<T>(
    choice: &ClusterChoice,
    work: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let client = open(choice, &choice.load()?).await?;
    let outcome = match work(&client).await {
        Err(failure) => Err(with_undeletion_hint(&client, failure).await),
        done => done,
    };
    client.close().await;
    outcome.map_err(|failure| with_profile_hint(choice, failure))
}

/// Waits for the lookups of the profile's names, so that a timeout that starts afterwards does not include them.
pub async fn wait_for_lookups(profile: &Profile) {
    let addresses = Address::parse_list(profile.address()).unwrap_or_default();
    join_all(addresses.iter().map(|address| names::wait_for_lookup(&address.host))).await;
}

/// Replaces the advice for a missing topic if it can be undeleted, because a new topic would take its name.
async fn with_undeletion_hint(client: &Client, mut failure: Failure) -> Failure {
    let Failure::Error { what, hints, .. } = &mut failure else { return failure };
    if !what.contains("no topic \"") {
        return failure;
    }
    let Ok(Ok(deleted)) = tokio::time::timeout(HINT_TIME_MAX, client.admin().list_deleted_topics()).await
    else {
        return failure;
    };
    if let Some(topic) =
        deleted.topics.iter().rfind(|topic| what.contains(&format!("no topic \"{}\"", topic.name)))
    {
        let command = quire_protocol::command!("topic undelete {}", topic.name);
        let command = match may_undelete(client, &topic.name).await {
            true => crate::cluster_flags::advise(command),
            false => crate::cluster_flags::advise_administrator(command),
        };
        *hints = vec![format!(
            "it was deleted at {}; a user who may delete and create the topic can bring it back: {command}",
            crate::time::show_seconds(topic.deleted_at)
        )];
    }
    failure
}

/// Returns false only if a broker says that the client's user lacks a permission.
async fn may_undelete(client: &Client, topic: &str) -> bool {
    let admin = client.admin();
    for operation in [Operation::Delete, Operation::Create] {
        let check = admin.check_acl(client.principal(), operation, ResourceType::Topic, topic);
        if matches!(tokio::time::timeout(HINT_TIME_MAX, check).await, Ok(Ok(check)) if !check.is_allowed) {
            return false;
        }
    }
    true
}

/// Connects with an already loaded profile.
///
/// # Errors
/// If its brokers are unreachable or reject the client.
pub async fn open(choice: &ClusterChoice, profile: &Profile) -> Result<Client, Failure> {
    let started = std::time::Instant::now();
    let client = Client::connect_configured(profile.clone(), client_config())
        .await
        .map_err(|error| connect_failure(profile, error).hint(choice.profile_hint()))?;
    if started.elapsed() >= SLOW_CONNECT_TIME {
        wait_for_broker_lookups(&client).await;
    }

    // The errors that follow name only the brokers that do not respond, and not the cause.
    if client.first_broker_lacked_controller() {
        crate::output::note(&format!(
            "warning: broker {} reaches no quorum; most brokers may be down, or cut off from this broker",
            client.first_broker()
        ));
    }
    Ok(client)
}

/// Commands allow only a few seconds for the details that other brokers report, and a slow name lookup would use them up.
async fn wait_for_broker_lookups(client: &Client) {
    let Ok(Ok(cluster)) = tokio::time::timeout(HINT_TIME_MAX, client.admin().describe_cluster()).await else {
        return;
    };
    join_all(cluster.brokers.iter().map(|broker| names::wait_for_lookup(&broker.host))).await;
}

/// Returns the settings of a command's client, with the client id of `QUIRE_CLIENT_ID`.
pub fn client_config() -> ClientConfig {
    let mut config = ClientConfig::default();
    if let Some(client_id) = std::env::var(CLIENT_ID_VARIABLE).ok().filter(|id| !id.is_empty()) {
        config.client_name = client_id;
    }
    config
}

/// Adds the profile in use to a failure that the wrong profile would explain.
pub fn with_profile_hint(choice: &ClusterChoice, failure: Failure) -> Failure {
    let Failure::Error { exit, what, hints } = &failure else { return failure };
    let unknown = [ErrorCode::UnknownTopic, ErrorCode::UnknownGroup, ErrorCode::UnknownBroker];
    let has_others =
        || Profile::names().is_ok_and(|all| all.into_iter().any(|name| choice.name() != Ok(name)));
    let may_be_wrong = matches!(exit, Exit::Unreachable | Exit::Refused)
        || unknown.iter().any(|code| what.contains(code.name())) && has_others();
    // A command that uses two clusters may have named the profile already.
    match may_be_wrong && !hints.iter().any(|hint| hint.starts_with(IN_USE_PREFIX)) {
        true => failure.hint(choice.profile_hint()),
        false => failure,
    }
}

/// Converts a connection error, adding troubleshooting hints if the broker is unreachable.
pub fn connect_failure(profile: &Profile, error: Error) -> Failure {
    let address = profile.address();
    let addresses = Address::parse_list(address).unwrap_or_default();
    let ports: BTreeSet<u16> = addresses.iter().map(|address| address.port).collect_set();
    // The other service either closes the connection, or responds in its own protocol.
    if let Error::Unreachable { .. } | Error::Protocol { .. } = error
        && let Some(wrong) = ports.iter().find_map(|port| describe_known_port(*port))
    {
        let hint = format!("{wrong}; this command needs the broker's native port, by default {DEFAULT_PORT}");
        return Failure::Error { exit: Exit::Unreachable, what: error.to_string(), hints: vec![hint] };
    }
    let Error::Unreachable { why, .. } = &error else { return error.into() };
    let is_silent = why.contains("no answer");
    let failure = Failure::from(error);
    let ports = ports.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
    let firewall = match profile.required_transport() {
        None => format!("firewalls must allow TCP or UDP to port {ports}"),
        Some(Transport::Tcp) => format!("firewalls must allow TCP to port {ports}: try --transport auto"),
        Some(_) => format!(
            "firewalls must allow UDP to port {ports}, and forwarded ports usually carry only TCP: try --transport auto"
        ),
    };
    if addresses.len() > 1 {
        return failure
            .replace_hints(format!("the profile names {address}: check that one of them runs"))
            .hint(STARTING_BROKER_HINT)
            .hint(firewall);
    }
    let mut failure = failure.replace_hints("check that the broker runs and that the address is right");
    // A starting broker has bound its port, so it does not refuse the connection.
    if is_silent {
        failure = failure.hint(STARTING_BROKER_HINT);
    }
    failure.hint(firewall).hint(format!(
        "'quire dev' starts one on this machine; if it is one of a cluster, '{}' names the others too",
        advice!("cluster profile --data DIR")
    ))
}

/// Describes the service that usually has this port, unless it is Quire's protocol.
fn describe_known_port(port: u16) -> Option<String> {
    match port {
        ADMIN_PORT => Some(format!("{port} is the port of metrics and health")),
        _ => KAFKA_PORTS.contains(&port).then(|| format!("{port} is Kafka's port")),
    }
}

impl From<ProfileError> for Failure {
    fn from(error: ProfileError) -> Failure {
        let names = Profile::names().unwrap_or_default();
        let choose = format!(
            "choose one of {}: --profile NAME   or: {}",
            names.join(", "),
            advice!("profile use NAME")
        );
        match error {
            ProfileError::NoDefault { .. } if !names.is_empty() => {
                Failure::usage("no profile is the default").hint(choose)
            }
            ProfileError::Missing { .. } if !names.is_empty() => {
                Failure::usage(error.to_string()).hint(choose)
            }
            ProfileError::NoDefault { .. } if Path::new(SERVICE_DATA_DIR).is_dir() => {
                Failure::from(Error::from(error)).hint(format!(
                    "for the broker on this machine, as root: {}",
                    advice!("cluster profile --data {}", SERVICE_DATA_DIR)
                ))
            }
            error => Failure::from(Error::from(error)),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        // A broker of an earlier release has no code of its own for an unknown request.
        if let Error::Broker { code: ErrorCode::InvalidRequest, message, .. } = &error
            && message.contains("asks for nothing this broker knows")
        {
            return Failure::failed(
                "the brokers are too old for this command (INVALID_REQUEST, not retriable)",
            )
            .hint(concat!("upgrade all brokers to release ", env!("CARGO_PKG_VERSION")));
        }

        let hints = advice_to_hints(&error.advice());
        Failure::Error { exit: exit_code_for(&error), what: error.to_string(), hints }
    }
}

impl From<SendError> for Failure {
    fn from(error: SendError) -> Failure {
        let what = append_error_code(error.to_string(), error.code());
        let hints = advice_to_hints(&error.advice());
        let exit = match error {
            SendError::DeliveryTimeout { cause: Some(cause), .. } => exit_code_for(&cause),
            SendError::OutcomeUnknown { cause, .. } => exit_code_for(&Error::from(*cause)),
            other => exit_code_for(&other.into()),
        };
        Failure::Error { exit, what, hints }
    }
}

impl From<ConsumeError> for Failure {
    fn from(error: ConsumeError) -> Failure {
        let what = append_error_code(error.to_string(), error.code());
        let hints = advice_to_hints(&error.advice());
        Failure::Error { exit: exit_code_for(&error.into()), what, hints }
    }
}

/// Appends the error code, so that client-side errors read like broker errors.
fn append_error_code(what: String, code: Option<ErrorCode>) -> String {
    match code.filter(|code| !what.contains(code.name())) {
        Some(code) if code.is_retriable() => format!("{what} ({code}, retriable)"),
        Some(code) => format!("{what} ({code}, not retriable)"),
        None => what,
    }
}

fn exit_code_for(error: &Error) -> Exit {
    match error {
        Error::CertificateRefused { .. } | Error::CertificateName { .. } => Exit::Refused,
        Error::Address { .. } | Error::Profile(_) => Exit::Usage,
        error if error.code() == Some(ErrorCode::NotAuthorized) => Exit::Refused,
        error if error.is_unreachable() => Exit::Unreachable,
        _ => Exit::Failed,
    }
}

/// Converts advice to hints, dropping advice that only refers back to the message.
fn advice_to_hints(advice: &str) -> Vec<String> {
    let hint = format_hint(advice);
    if hint.is_empty() || hint.contains("the message names") || hint == "correct the request" {
        Vec::new()
    } else {
        vec![hint]
    }
}

/// Formats a sentence as a hint: no initial capital, no full stop.
pub fn format_hint(advice: &str) -> String {
    let advice = advice.strip_suffix('.').unwrap_or(advice);
    let mut chars = advice.chars();
    match chars.next() {
        Some(first) => first.to_lowercase().chain(chars).collect(),
        None => String::new(),
    }
}

fn list_topics_hint() -> String {
    format!("see what there is: {}", advice!("topic list"))
}

/// Converts an error. For an unknown topic, suggests the nearest name and how to create it.
pub fn topic_failure(topic: &str, error: Error) -> Failure {
    let create = advice!("topic create {}", topic);
    explain_unknown_topic(topic, error, |nearest| match nearest {
        Some(nearest) => format!("did you mean \"{nearest}\"?   or: {create}"),
        None => format!("create it: {create}   or {}", list_topics_hint()),
    })
}

/// Like [`topic_failure`], but does not suggest creating the topic.
pub fn existing_topic_failure(topic: &str, error: Error) -> Failure {
    explain_unknown_topic(topic, error, |nearest| match nearest {
        Some(nearest) => format!("did you mean \"{nearest}\"?   or {}", list_topics_hint()),
        None => list_topics_hint(),
    })
}

fn explain_unknown_topic(topic: &str, error: Error, next: impl FnOnce(Option<&str>) -> String) -> Failure {
    let Error::Broker { code: ErrorCode::UnknownTopic, suggestion, .. } = &error else { return error.into() };
    let next = next(suggestion.as_deref());
    // Replaces the broker's message, which may repeat the suggestion.
    Failure::failed(append_error_code(format!("no topic \"{topic}\""), error.code())).hint(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broker_error(code: ErrorCode, suggestion: Option<&str>) -> Error {
        let message = "no topic \"fligths\"; did you mean \"flights\"?".to_owned();
        Error::Broker { code, message, suggestion: suggestion.map(Into::into) }
    }

    #[test]
    fn unknown_topic_suggests_nearest_name_or_create() {
        let failure = topic_failure("fligths", broker_error(ErrorCode::UnknownTopic, Some("flights")));
        assert_eq!(
            failure.to_string(),
            "error: no topic \"fligths\" (UNKNOWN_TOPIC, not retriable)\n  \
             did you mean \"flights\"?   or: quire topic create fligths"
        );
        let failure = topic_failure("fligths", broker_error(ErrorCode::UnknownTopic, None));
        assert!(
            failure
                .to_string()
                .ends_with("create it: quire topic create fligths   or see what there is: quire topic list")
        );
    }

    #[test]
    fn existing_topic_error_does_not_suggest_create() {
        for (suggestion, hint) in [
            (None, "see what there is: quire topic list"),
            (Some("flights"), "did you mean \"flights\"?   or see what there is: quire topic list"),
        ] {
            let failure =
                existing_topic_failure("fligths", broker_error(ErrorCode::UnknownTopic, suggestion));
            assert_eq!(
                failure.to_string(),
                format!("error: no topic \"fligths\" (UNKNOWN_TOPIC, not retriable)\n  {hint}")
            );
        }
    }

    #[test]
    fn errors_map_to_exit_codes() {
        let address = String::from("127.0.0.1:9440");
        let why = String::from("it is so");
        let unreachable = Error::Unreachable { address: address.clone(), why: why.clone() };
        assert_eq!(Failure::from(unreachable).exit(), Exit::Unreachable);
        assert_eq!(Failure::from(Error::CertificateRefused { address, why }).exit(), Exit::Refused);
        assert_eq!(Failure::from(broker_error(ErrorCode::NotAuthorized, None)).exit(), Exit::Refused);
        assert_eq!(Failure::from(broker_error(ErrorCode::DiskFull, None)).exit(), Exit::Failed);
        assert_eq!(Failure::from(ProfileError::NoConfigFolder).exit(), Exit::Usage);
    }

    #[test]
    fn unreachable_cluster_does_not_suggest_dev() {
        let unreachable = || Error::Unreachable { address: "a:1".into(), why: "gone".into() };
        let one = connect_failure(&Profile::new("quire://a:1"), unreachable()).to_string();
        assert!(
            one.contains("'quire dev' starts one") && one.contains("quire cluster profile --data"),
            "{one}"
        );
        let all = connect_failure(&Profile::new("quire://a:1,b:1"), unreachable()).to_string();
        assert!(all.contains("names quire://a:1,b:1: check") && !all.contains("quire dev"), "{all}");
    }

    #[test]
    fn a_silent_broker_may_be_waiting_for_a_quorum() {
        for (address, why, is_named) in [
            ("a:1", "no answer within 5s (tried TCP and UDP)", true),
            ("a:1", "nothing listens there", false),
            // The error is that of only one of the addresses.
            ("a:1,b:1", "nothing listens there", true),
        ] {
            let error = Error::Unreachable { address: "a:1".into(), why: why.into() };
            let message = connect_failure(&Profile::new(address), error).to_string();
            assert_eq!(message.contains("until it has a quorum"), is_named, "{message}");
        }
    }

    #[test]
    fn client_side_errors_include_the_error_code() {
        let failure = Failure::from(SendError::RecordTooLarge { bytes: 9, limit: 8 });
        assert!(failure.to_string().contains("(RECORD_TOO_LARGE, not retriable)\n  send smaller records"));
        let broker = SendError::Broker(broker_error(ErrorCode::DiskFull, None));
        assert_eq!(Failure::from(broker).to_string().matches("DISK_FULL").count(), 1);
    }

    #[test]
    fn an_unknown_request_asks_for_an_upgrade() {
        let message = |text: &str| {
            Failure::from(Error::Broker {
                code: ErrorCode::InvalidRequest,
                message: text.into(),
                suggestion: None,
            })
            .to_string()
        };
        assert!(message("the request asks for nothing this broker knows").contains("upgrade all brokers"));
        assert!(!message("the name is empty").contains("upgrade"));
    }

    #[test]
    fn a_refusal_by_the_client_has_no_empty_advice() {
        let error = SendError::from(Error::InvalidRequest("the topic has grown".into()));
        assert_eq!(Failure::from(error).to_string(), "error: the topic has grown");
    }

    #[test]
    fn advice_becomes_a_hint() {
        let hint = format_hint("Check the name, or create the topic.");
        assert_eq!(hint, "check the name, or create the topic");
        assert_eq!(format_hint(""), "");
        let refused = Failure::from(broker_error(ErrorCode::NotPossible, None)).to_string();
        assert_eq!(refused.lines().count(), 1, "the message says it: {refused}");
    }

    #[test]
    fn an_unreachable_broker_is_explained_by_its_port() {
        let message = |address: &str| {
            let error = Error::Unreachable { address: address.into(), why: "no answer".into() };
            let failure = connect_failure(&Profile::new(address), error);
            assert_eq!(failure.exit(), Exit::Unreachable);
            failure.to_string()
        };
        let kafka = "9092 is Kafka's port; this command needs the broker's native port, by default 9440";
        assert!(message("localhost:9092").ends_with(kafka) && message("a:9092,b:9092").ends_with(kafka));
        assert!(message("a:9644").contains("9644 is the port of metrics"));
        assert!(message("a:9440").contains("allow TCP or UDP to port 9440\n"));
        assert!(message("a:9440,b:9440,[::1]:9450").ends_with("allow TCP or UDP to port 9440, 9450"));
        let web_server = || Error::Protocol { address: "a:9644".into(), why: "it is HTTP".into() };
        let failure = connect_failure(&Profile::new("a:9644"), web_server());
        assert!(failure.to_string().contains("9644 is the port of metrics"), "{failure}");
        assert_eq!(failure.exit(), Exit::Unreachable);
        assert_eq!(connect_failure(&Profile::new("a:9440"), web_server()).exit(), Exit::Failed);
    }
}
