//! Finds a source in a broker's configuration, for the subcommands that connect to it themselves.

use std::path::PathBuf;

use clap::Args;
use quire_broker::mirror_source::{
    ResponseError, Source, SourceError, SourceGroup, SourceMetadata, load_sources,
};
use quire_client::acl::Operation;
use quire_command::failure::Failure;
use quire_command::flags::path_parser;
use quire_protocol::limits;

/// A topic and a group that do not exist. A source refuses to describe them unless the user may describe any name.
pub(super) const PROBE_NAME: &str = "0-quire-mirror-check";

/// The file that describes the sources.
#[derive(Debug, Args)]
pub(super) struct ConfigArg {
    /// A broker's configuration file with the section [mirror.sources.NAME] [default: only the variables QUIRE_MIRROR_SOURCES_*]
    #[arg(short, long, value_name = "FILE", value_parser = path_parser())]
    config: Option<PathBuf>,
}

impl ConfigArg {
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

/// Without Describe on the cluster, ListGroups omits the groups that the user may not describe, and reports no error.
pub(super) async fn hides_groups(source: &Source, metadata: &SourceMetadata) -> bool {
    let operations = source.cluster_operations().await.ok().flatten();
    let lists_all = operations.is_some_and(|bits| bits & (1 << Operation::Describe.code()) != 0);
    let Some(coordinator) = metadata.brokers.values().next().filter(|_| !lists_all).cloned() else {
        return false;
    };
    // A broker checks the permission before it checks that it is the coordinator.
    let probe = SourceGroup {
        name: PROBE_NAME.to_owned(),
        coordinator,
        protocol_type: String::new(),
        state: None,
        kind: None,
    };
    source.group_offsets(&[probe]).await.iter().any(|offsets| offsets.as_ref().is_err_and(is_group_refused))
}

pub(super) fn is_group_refused(error: &SourceError) -> bool {
    error.code() == Some(ResponseError::GroupAuthorizationFailed)
}
