//! The environment variables that configure the broker of `quire dev`.

use std::time::Duration;

use quire_broker::{Broker, Builder, Config};

use super::DevArgs;
use crate::failure::Failure;
use crate::output;

const USE_BROKER: &str = "use 'quire broker'";

/// Variables that `quire dev` does not apply, and what to use instead. They may be set for a real broker in the same shell, whose
/// data and addresses must not get a listener on which everybody is an administrator.
const IGNORED: &[(&str, &str)] = &[
    ("QUIRE_BROKER_DATA_DIR", "use --data"),
    ("QUIRE_NETWORK_LISTEN", "use --listen"),
    ("QUIRE_ADMIN_LISTEN", "use --admin"),
    ("QUIRE_KAFKA_LISTEN", "use --kafka"),
    ("QUIRE_ADMIN_ENABLED", USE_BROKER),
    ("QUIRE_KAFKA_ADVERTISE", USE_BROKER),
    ("QUIRE_KAFKA_SECURITY", USE_BROKER),
    ("QUIRE_NETWORK_ADVERTISE", USE_BROKER),
    ("QUIRE_NETWORK_PEER_LISTEN", USE_BROKER),
    ("QUIRE_NETWORK_PEER_ADVERTISE", USE_BROKER),
    ("QUIRE_NETWORK_PEERS", USE_BROKER),
    ("QUIRE_NETWORK_MOVED_PEERS", USE_BROKER),
    ("QUIRE_TLS_CERTIFICATE", USE_BROKER),
    ("QUIRE_TLS_KEY", USE_BROKER),
    ("QUIRE_TLS_CLIENT_AUTHORITIES", USE_BROKER),
    ("QUIRE_TLS_PRINCIPAL", USE_BROKER),
    ("QUIRE_CA_PASSPHRASE", USE_BROKER),
];

/// A builder with the settings from the environment. Warns of each variable that it ignores.
///
/// # Errors
/// If a variable names no option, or its value is invalid.
pub(super) fn builder(args: &DevArgs) -> Result<Builder, Failure> {
    let mut applied = Vec::new();
    for (name, value) in std::env::vars_os().filter(|(_, value)| !value.is_empty()) {
        let (name, value) = (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned());
        match IGNORED.iter().find(|(ignored, _)| *ignored == name) {
            None => applied.push((name, value)),
            Some(_) if is_overridden(args, &name) => {}
            Some((_, instead)) => output::note(&format!("warning: 'quire dev' ignores {name}: {instead}")),
        }
    }
    let has_group_delay = applied.iter().any(|(name, _)| name == "QUIRE_KAFKA_GROUP_DELAY_MS");
    let mut config =
        Config::parse("", "the environment", applied).map_err(|error| Failure::usage(error.to_string()))?;
    if !has_group_delay {
        config.additions_mut().kafka.group_delay = Duration::ZERO;
    }
    Ok(Broker::builder().config(config))
}

/// Whether a flag overrides the variable, as it would for `quire broker`.
fn is_overridden(args: &DevArgs, variable: &str) -> bool {
    match variable {
        "QUIRE_BROKER_DATA_DIR" => args.data.is_some() || args.ephemeral,
        "QUIRE_NETWORK_LISTEN" => args.listen.is_some(),
        "QUIRE_ADMIN_LISTEN" => args.admin.is_some(),
        "QUIRE_KAFKA_LISTEN" => args.kafka.is_some() || args.no_kafka,
        _ => false,
    }
}
