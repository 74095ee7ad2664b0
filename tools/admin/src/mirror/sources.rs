//! Finds a source in a broker's configuration, for the subcommands that connect to it themselves.

use std::path::PathBuf;

use clap::Args;
use quire_command::failure::Failure;
use quire_command::flags::path_parser;
use quire_node::config::external::load_mapping_rules;
use quire_node::mirror_source::{ResponseError, Source, SourceError, SourceGroup, load_sources};
use quire_node::tls::mapping_rules::MappingRules;
use quire_protocol::limits;

/// The file that describes the sources.
#[derive(Debug, Args)]
pub(super) struct ConfigArg {
    /// A broker's configuration file with the section [mirror.sources.NAME] [default: only the variables QUIRE_MIRROR_SOURCES_*]
    #[arg(short, long, value_name = "FILE", value_parser = path_parser())]
    config: Option<PathBuf>,
}

impl ConfigArg {
    /// Returns this cluster's `tls.principal_mapping_rules`, if it has any.
    pub(super) fn mapping_rules(&self) -> Result<Option<MappingRules>, Failure> {
        load_mapping_rules(self.config.as_deref()).map_err(|error| Failure::usage(error.to_string()))
    }

    pub(super) fn source(&self, name: &str) -> Result<Source, Failure> {
        let mut sources =
            load_sources(self.config.as_deref()).map_err(|error| Failure::usage(error.to_string()))?;
        if let Some(settings) = sources.remove(name) {
            return Ok(Source::new(name, settings));
        }
        let hint = match &self.config {
            _ if !sources.is_empty() => {
                format!("its sources are: {}", Vec::from_iter(sources.into_keys()).join(", "))
            }
            Some(file) => {
                format!("add [mirror.sources.{name}] with bootstrap = [\"HOST:PORT\"] to {}", file.display())
            }
            None => "name a broker's configuration file with --config FILE, or set its QUIRE_MIRROR_SOURCES_ variables".to_owned(),
        };
        Err(Failure::usage(format!("the configuration has no source \"{name}\"")).hint(hint))
    }
}

/// Names the first batch of a fetch if a mirror would halt at it. All of Kafka's formats begin with the same 17 bytes.
pub(super) fn uncopyable_batch(records: &[u8]) -> Option<&'static str> {
    let [.., a, b, c, d, _, _, _, _, magic] = *records.first_chunk::<17>()?;
    if magic < 2 {
        return Some("messages in a format from before Kafka 0.11");
    }
    // The length excludes the offset and itself.
    (u32::from_be_bytes([a, b, c, d]) as usize > limits::BATCH_BYTES_MAX - 12)
        .then_some("a batch over 16 MiB")
}

/// A share group keeps the state of single records, and no offsets.
pub(super) fn is_share_group(group: &SourceGroup) -> bool {
    group.protocol_type == "share"
}

pub(super) fn is_group_refused(error: &SourceError) -> bool {
    error.code() == Some(ResponseError::GroupAuthorizationFailed)
}
