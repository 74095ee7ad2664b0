//! `quire quota`: sets, lists and deletes quotas, and shows which apply to a client.

mod args;
pub(crate) mod notes;
mod usage;

use std::collections::BTreeMap;

use clap::Subcommand;
use quire_client::Client;
use quire_client::quota::{QuotaChange, QuotaEntity, QuotaEntry, QuotaKind, QuotaName};
use quire_command::CommandFuture;
use quire_command::advice;
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Align, Palette, Table};
use quire_protocol::CollectBTree;
use serde::Serialize;

pub(crate) use args::Kind;
pub use args::{DeleteArgs, EntityArgs, SetArgs, ShowArgs};

/// What to do with quotas.
#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// Set quotas for a user, a client id, or both
    Set(SetArgs),
    /// List all quotas
    List(JsonArg),
    /// Show which quotas apply to a client, and from which entry
    Show(ShowArgs),
    /// Show how much of their quotas clients use, and which are throttled
    Usage(JsonArg),
    /// Delete an entry, or some of its quotas
    Delete(DeleteArgs),
}

/// The name for each entity type; null for the default.
type EntityJson<'a> = BTreeMap<&'static str, Option<&'a str>>;

#[derive(Serialize)]
struct EntryJson<'a> {
    entity: EntityJson<'a>,
    /// Every kind; null where the entry has no limit.
    #[serde(flatten)]
    limits: BTreeMap<&'static str, Option<u64>>,
    without_effect: BTreeMap<&'a str, f64>,
}

#[derive(Serialize)]
struct AppliedJson<'a> {
    user: &'a str,
    client_id: Option<&'a str>,
    quota: &'static str,
    limit: Option<u64>,
    entity: Option<EntityJson<'a>>,
    used: Option<u64>,
}

#[derive(Serialize)]
struct DeletedJson<'a> {
    entity: EntityJson<'a>,
    deleted: &'a [&'a str],
}

/// Runs a `quota` subcommand.
///
/// # Errors
/// If a request fails, the quota to delete does not exist, or the output cannot be written.
pub fn run<'a>(choice: &'a ClusterChoice, command: &'a QuotaCommand) -> CommandFuture<'a> {
    Box::pin(execute(choice, command))
}

async fn execute(choice: &ClusterChoice, command: &QuotaCommand) -> Result<Exit, Failure> {
    let work = async |client: &Client| match command {
        QuotaCommand::Set(args) => set(client, args).await,
        QuotaCommand::List(args) => list(client, args.json).await,
        QuotaCommand::Show(args) => show(client, args).await,
        QuotaCommand::Usage(args) => usage::run(client, args.json).await,
        QuotaCommand::Delete(args) => delete(client, args).await,
    };
    connect::with_client(choice, work).await.map(|()| Exit::Done)
}

async fn set(client: &Client, args: &SetArgs) -> Result<(), Failure> {
    let change = args.change();
    client.admin().alter_quota(&change).await?;
    print_entries(client.admin().find_quota(&change.entity).await?.as_slice(), args.output.json)?;
    let (entries, is_known) = match change.entity.user.as_ref().map(QuotaName::as_str) {
        // Any user's entry can take precedence.
        None => (client.admin().list_quotas().await?, None),
        Some(None) => (Vec::new(), None),
        // A user that may change quotas is not always allowed to list users.
        Some(Some(name)) => {
            (Vec::new(), client.admin().find_user(name).await.ok().map(|user| user.is_some()))
        }
    };
    let about_limits =
        args.limits().flat_map(|(kind, limit)| notes::about_limit(&change.entity, kind, limit, &entries));
    for note in notes::about_names(&change.entity, is_known).into_iter().chain(about_limits) {
        output::note(&note);
    }
    Ok(())
}

async fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let entries = client.admin().list_quotas().await?;
    if entries.is_empty() && !json {
        output::note(&format!(
            "no quotas are set   next: {}",
            advice!("quota set --user NAME --produce 10MiB")
        ));
        return Ok(());
    }
    print_entries(&entries, json)
}

async fn show(client: &Client, args: &ShowArgs) -> Result<(), Failure> {
    let client_id = args.client_id.as_deref();
    let applied = client.admin().applied_quotas(args.user.as_deref(), client_id.unwrap_or_default()).await?;
    let mut table = Table::new(&[("QUOTA", Align::Left), ("LIMIT", Align::Right), ("FROM", Align::Left)]);
    for kind in Kind::ALL {
        let quota = applied.quotas.get(&kind.quota());
        let limit = quota.map(|quota| quota.limit);
        let used = matches!(kind, Kind::Partitions).then_some(applied.partitions);
        if args.output.json {
            let (user, entity) = (&applied.user, quota.map(|quota| entity_json(&quota.entity)));
            output::print_json(&AppliedJson { user, client_id, quota: kind.name(), limit, entity, used })?;
        }
        let from = quota.map_or_else(|| "-".to_owned(), |quota| quota.entity.to_string());
        let cells = [kind.name().to_owned(), format_limit(kind, limit), from];
        table.row(
            cells.into_iter().chain(used.map(|used| format!("{} in use", output::thousands(used)))).collect(),
        );
    }
    if args.output.json {
        return Ok(());
    }
    let shown = QuotaEntity::new(Some(applied.user.as_str().into()), client_id.map(Into::into));
    output::print(&format!("{shown}\n{}", table.render(Palette::stdout())))
}

async fn delete(client: &Client, args: &DeleteArgs) -> Result<(), Failure> {
    let mut change = QuotaChange::new(args.entity.entity());
    let stored =
        client.admin().find_quota(&change.entity).await?.map(|entry| entry.values).unwrap_or_default();
    let kinds = args.kinds();
    let is_chosen = |key: &String| kinds.is_empty() || kinds.iter().any(|kind| kind.quota().key() == key);
    change.unset = stored.into_keys().filter(is_chosen).collect_set();
    if change.unset.is_empty() {
        let what = if kinds.is_empty() { "no quotas" } else { "no such quota" };
        return Err(Failure::failed(format!("{} has {what} of its own", change.entity)).hint(format!(
            "a quota can come from another entry, such as a default; see: {}   or: {}",
            advice!("quota show"),
            advice!("quota list")
        )));
    }
    client.admin().alter_quota(&change).await?;
    let kind_of = |key: &str| Kind::ALL.into_iter().find(|kind| kind.quota().key() == key);
    let deleted: Vec<_> =
        change.unset.iter().map(|key| kind_of(key).map_or(key.as_str(), |kind| kind.name())).collect();
    if args.output.json {
        return output::print_json(&DeletedJson { entity: entity_json(&change.entity), deleted: &deleted });
    }
    output::print(&format!("deleted for {}: {}\n", change.entity, deleted.join(", ")))
}

fn print_entries(entries: &[QuotaEntry], json: bool) -> Result<(), Failure> {
    if json {
        return entries.iter().try_for_each(|entry| {
            output::print_json(&EntryJson {
                entity: entity_json(&entry.entity),
                limits: Kind::ALL.map(|kind| (kind.name(), entry.limit(kind.quota()))).collect_map(),
                without_effect: values_without_effect(entry).collect_map(),
            })
        });
    }
    let mut table = Table::new(&[
        ("USER", Align::Left),
        ("CLIENT ID", Align::Left),
        ("PRODUCE", Align::Right),
        ("CONSUME", Align::Right),
        ("CONNECTIONS", Align::Right),
        ("PARTITIONS", Align::Right),
    ]);
    for entry in entries {
        let mut cells =
            vec![format_name(entry.entity.user.as_ref()), format_name(entry.entity.client_id.as_ref())];
        cells.extend(Kind::ALL.map(|kind| format_limit(kind, entry.limit(kind.quota()))));
        let stored: Vec<_> =
            values_without_effect(entry).map(|(key, value)| format!("{key}={value}")).collect();
        if !stored.is_empty() {
            let of = entry.entity.ip.as_ref().map(|_| format!(" for {}", entry.entity)).unwrap_or_default();
            cells.push(format!("no effect: {}{of}", stored.join(", ")));
        }
        table.row(cells);
    }
    output::print(&table.render(Palette::stdout()))
}

fn values_without_effect(entry: &QuotaEntry) -> impl Iterator<Item = (&str, f64)> {
    let values = entry.values.iter().map(|(key, value)| (key.as_str(), value.as_f64()));
    values.filter(|(key, _)| QuotaKind::from_key(key).is_none())
}

fn entity_json(entity: &QuotaEntity) -> EntityJson<'_> {
    entity.parts().map(|(entity_type, name)| (entity_type, name.as_str())).collect_map()
}

fn format_name(name: Option<&QuotaName>) -> String {
    output::one_line(name.map_or("-", |name| name.as_str().unwrap_or("(default)")))
}

pub(crate) fn format_limit(kind: Kind, limit: Option<u64>) -> String {
    match (kind, limit) {
        (_, None) => "-".to_owned(),
        (Kind::Produce | Kind::Consume, Some(rate)) => format!("{}/s", output::bytes(rate)),
        (Kind::Connections | Kind::Partitions, Some(count)) => output::thousands(count),
    }
}
