//! The flags of `quire quota`.

use clap::{ArgGroup, Args, ValueEnum};
use quire_client::quota::{QuotaChange, QuotaEntity, QuotaKind, QuotaName};
use quire_command::advice;
use quire_command::flags::JsonArg;
use quire_protocol::quantity;

/// The clients that a quota is set for.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct EntityArgs {
    /// For this user
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    user: Option<String>,
    /// For each user without a quota of its own
    #[arg(long, conflicts_with = "user")]
    default_user: bool,
    /// For clients with this id
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    client_id: Option<String>,
    /// For each client id without a quota of its own
    #[arg(long, conflicts_with = "client_id")]
    default_client_id: bool,
}

/// The quotas to set.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("limits").required(true).multiple(true), after_help = "\
Quotas that are not named keep their values.

Examples:
  quire quota set --user billing --produce 10MiB --consume 20MiB
  quire quota set --default-user --connections 200 --partitions 100
  quire quota set --user billing --client-id backfill --consume 1MiB")]
pub struct SetArgs {
    #[command(flatten)]
    entity: EntityArgs,
    /// Bytes per second to each broker, such as 10MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_rate, group = "limits")]
    produce: Option<u64>,
    /// Bytes per second from each broker
    #[arg(long, value_name = "SIZE", value_parser = parse_rate, group = "limits")]
    consume: Option<u64>,
    /// Connections to each broker
    #[arg(long, value_name = "N", value_parser = parse_count, group = "limits")]
    connections: Option<u64>,
    /// Partitions of the topics that the user has created; not for a client id
    #[arg(long, value_name = "N", value_parser = parse_count, group = "limits")]
    #[arg(conflicts_with_all = ["client_id", "default_client_id"])]
    partitions: Option<u64>,
    #[command(flatten)]
    pub(super) output: JsonArg,
}

/// The quotas to delete.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quire quota delete --user billing
  quire quota delete --default-user connections partitions")]
pub struct DeleteArgs {
    #[command(flatten)]
    pub(super) entity: EntityArgs,
    /// The quotas to delete [default: all of the entry]
    #[arg(value_name = "QUOTA")]
    kinds: Vec<Kind>,
    // The flags of `set` name the same quotas.
    #[arg(long, hide = true)]
    produce: bool,
    #[arg(long, hide = true)]
    consume: bool,
    #[arg(long, hide = true)]
    connections: bool,
    #[arg(long, hide = true)]
    partitions: bool,
    #[command(flatten)]
    pub(super) output: JsonArg,
}

/// The client whose quotas are shown.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// The client's user [default: that of the profile]
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    pub(super) user: Option<String>,
    /// The client's id [default: one without an entry of its own]
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    pub(super) client_id: Option<String>,
    #[command(flatten)]
    pub(super) output: JsonArg,
}

/// The command line's word for each [`QuotaKind`].
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Kind {
    Produce,
    Consume,
    Connections,
    Partitions,
}

impl Kind {
    pub(crate) const ALL: [Kind; 4] = [Kind::Produce, Kind::Consume, Kind::Connections, Kind::Partitions];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Produce => "produce",
            Kind::Consume => "consume",
            Kind::Connections => "connections",
            Kind::Partitions => "partitions",
        }
    }

    pub(crate) fn parse(self, text: &str) -> Result<u64, String> {
        match self {
            Kind::Produce | Kind::Consume => parse_rate(text),
            Kind::Connections | Kind::Partitions => parse_count(text),
        }
    }

    pub(crate) fn quota(self) -> QuotaKind {
        match self {
            Kind::Produce => QuotaKind::ProduceBytes,
            Kind::Consume => QuotaKind::ConsumeBytes,
            Kind::Connections => QuotaKind::Connections,
            Kind::Partitions => QuotaKind::Partitions,
        }
    }
}

impl EntityArgs {
    pub(super) fn entity(&self) -> QuotaEntity {
        let part = |name: &Option<String>, is_default: bool| {
            name.as_deref().map(QuotaName::from).or(is_default.then_some(QuotaName::Default))
        };
        QuotaEntity::new(part(&self.user, self.default_user), part(&self.client_id, self.default_client_id))
    }
}

impl SetArgs {
    pub(super) fn limits(&self) -> impl Iterator<Item = (Kind, u64)> {
        let limits =
            Kind::ALL.into_iter().zip([self.produce, self.consume, self.connections, self.partitions]);
        limits.filter_map(|(kind, limit)| Some((kind, limit?)))
    }

    pub(super) fn change(&self) -> QuotaChange {
        self.limits().fold(QuotaChange::new(self.entity.entity()), |change, (kind, limit)| {
            change.set(kind.quota(), limit)
        })
    }
}

impl DeleteArgs {
    /// Returns the quotas that are named by word or by flag.
    pub(super) fn kinds(&self) -> Vec<Kind> {
        let flags =
            Kind::ALL.into_iter().zip([self.produce, self.consume, self.connections, self.partitions]);
        flags
            .filter_map(|(kind, is_given)| is_given.then_some(kind))
            .chain(self.kinds.iter().copied())
            .collect()
    }
}

fn parse_rate(text: &str) -> Result<u64, String> {
    quantity::bytes(text.strip_suffix("/s").unwrap_or(text)).filter(|rate| *rate > 0).ok_or_else(|| {
        format!(
            "expected bytes per second above 0, such as 10MiB; '{}' lifts a quota",
            advice!("quota delete")
        )
    })
}

fn parse_count(text: &str) -> Result<u64, String> {
    quantity::whole(text).filter(|count| *count > 0).ok_or_else(|| {
        format!("expected a whole number above 0; '{}' lifts a quota", advice!("quota delete"))
    })
}
