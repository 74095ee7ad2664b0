//! The environment variables that configure the broker of `quire dev`.

use std::num::NonZero;

use quire_base::cgroup::Cgroup;
use quire_broker::{Broker, Builder, Config};
use quire_command::failure::Failure;
use quire_command::output;

use super::DevArgs;

const USE_BROKER_HINT: &str = "use 'quire broker'";

/// Ignored variables, each with its alternative. They may be meant for a production broker, whose data and
/// addresses must not get a listener that makes every client an administrator.
const IGNORED_VARIABLES: &[(&str, &str)] = &[
    ("QUIRE_BROKER_DATA_DIR", "use --data"),
    ("QUIRE_NETWORK_LISTEN", "use --listen"),
    ("QUIRE_ADMIN_LISTEN", "use --admin"),
    ("QUIRE_KAFKA_LISTEN", "use --kafka"),
    ("QUIRE_ADMIN_ENABLED", USE_BROKER_HINT),
    ("QUIRE_KAFKA_ADVERTISE", "use --kafka-advertise"),
    ("QUIRE_KAFKA_SECURITY", USE_BROKER_HINT),
    ("QUIRE_NETWORK_ADVERTISE", USE_BROKER_HINT),
    ("QUIRE_NETWORK_PEER_LISTEN", USE_BROKER_HINT),
    ("QUIRE_NETWORK_PEER_ADVERTISE", USE_BROKER_HINT),
    ("QUIRE_NETWORK_PEERS", USE_BROKER_HINT),
    ("QUIRE_NETWORK_MOVED_PEERS", USE_BROKER_HINT),
    ("QUIRE_TLS_CERTIFICATE", USE_BROKER_HINT),
    ("QUIRE_TLS_KEY", USE_BROKER_HINT),
    ("QUIRE_TLS_CLIENT_AUTHORITIES", USE_BROKER_HINT),
    ("QUIRE_TLS_PRINCIPAL", USE_BROKER_HINT),
    ("QUIRE_CA_PASSPHRASE", USE_BROKER_HINT),
];

/// The archive's options that also apply to the folder of `--archive`.
const DIRECTORY_OPTIONS: [&str; 4] = ["CACHE_BYTES", "RESTORE_WINDOW_MS", "MIN_INTERVAL_MS", "REHEARSAL_DIR"];

/// The variables that apply, and the limits of this process.
pub(super) struct Environment {
    variables: Vec<(String, String)>,
    memory_limit_bytes: Option<u64>,
    processors: usize,
}

impl Environment {
    /// Reads the variables and warns of ignored ones. Fails on an unknown option or an invalid value.
    pub(super) fn read(args: &DevArgs) -> Result<Environment, Failure> {
        let mut variables = vec![("QUIRE_KAFKA_GROUP_DELAY_MS".to_owned(), "0".to_owned())];
        if args.expose {
            // Native clients come through a published port. Without a name the broker warns that other machines cannot connect.
            variables.push(("QUIRE_TLS_NAMES".to_owned(), "localhost".to_owned()));
        }
        for (name, value) in std::env::vars_os().filter(|(_, value)| !value.is_empty()) {
            let name = name.to_string_lossy().into_owned();
            let value = value.to_string_lossy().into_owned();
            match IGNORED_VARIABLES.iter().find(|(ignored, _)| *ignored == name) {
                None => variables.push((name, value)),
                Some(_) if is_overridden(args, &name) => {}
                Some((_, instead)) => {
                    output::note(&format!("warning: 'quire dev' ignores {name}: {instead}"))
                }
            }
        }
        if let Some(folder) = &args.archive {
            variables.retain(|(name, _)| {
                name.strip_prefix("QUIRE_ARCHIVE_").is_none_or(|option| DIRECTORY_OPTIONS.contains(&option))
            });
            variables.push(("QUIRE_ARCHIVE_URL".to_owned(), super::archive::create_folder(folder)?));
        }
        let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
        let environment =
            Environment { variables, memory_limit_bytes: Cgroup::lowest_limit_bytes(), processors };
        environment.config(1)?;
        Ok(environment)
    }

    /// Returns a builder for one of `brokers` brokers that share this process.
    pub(super) fn builder(&self, brokers: usize) -> Result<Builder, Failure> {
        Ok(Broker::builder().config(self.config(brokers)?))
    }

    /// The brokers divide the memory limit and the processors. A variable overrides that, and applies to each broker.
    fn config(&self, brokers: usize) -> Result<Config, Failure> {
        let share = self.memory_limit_bytes.map(|limit| (limit / brokers as u64).to_string());
        let share = share.map(|share| ("QUIRE_MEMORY_LIMIT_BYTES".to_owned(), share));
        let variables = share.into_iter().chain(self.variables.iter().cloned());
        let mut config = Config::parse("", "the environment", variables)
            .map_err(|error| Failure::usage(error.to_string()))?;
        if !self.variables.iter().any(|(name, _)| name == "QUIRE_BROKER_SHARDS") {
            config.broker.shards = config.broker.shards.min(self.processors.div_ceil(brokers));
        }
        Ok(config)
    }
}

/// Whether a flag overrides the variable, as it would for `quire broker`.
fn is_overridden(args: &DevArgs, variable: &str) -> bool {
    match variable {
        "QUIRE_BROKER_DATA_DIR" => args.data.is_some() || args.ephemeral,
        "QUIRE_NETWORK_LISTEN" => args.listen.is_some(),
        "QUIRE_ADMIN_LISTEN" => args.admin.is_some(),
        "QUIRE_KAFKA_LISTEN" => args.kafka.is_some() || args.no_kafka,
        "QUIRE_KAFKA_ADVERTISE" => args.kafka_advertise.is_some() || args.kafka_advertise_file.is_some(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brokers_divide_the_limits_unless_a_variable_sets_a_size() {
        let sizes = |variables: &[(&str, &str)]| {
            let variables =
                variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
            let environment = Environment { variables, memory_limit_bytes: Some(1536 << 20), processors: 3 };
            let config = environment.config(3).expect("valid");
            (config.memory.produce_bytes >> 20, config.broker.shards)
        };
        assert_eq!(sizes(&[]), (64, 1));
        assert_eq!(sizes(&[("QUIRE_MEMORY_LIMIT_BYTES", "1GiB"), ("QUIRE_BROKER_SHARDS", "5")]), (128, 5));
    }
}
