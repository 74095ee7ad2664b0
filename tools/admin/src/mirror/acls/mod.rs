//! `quire mirror acls`: shows a source's permissions as this cluster would store them, and adds them.

pub(super) mod plan;
mod users;

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use quire_client::Client;
use quire_client::access::AccessChanges;
use quire_client::acl::{AclBinding, Operation, ResourceType};
use quire_client::mirror::TopicSelection;
use quire_command::choice::ClusterChoice;
use quire_command::cluster::users::{describe_binding, principal_of};
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, one_line};
use quire_command::{access_preview, advice};
use quire_node::mirror_source::{ResponseError, Source, SourceAcl};
use quire_node::tls::subjects::is_subject;
use quire_protocol::{CollectBTree, is_internal_topic};
use serde_json::json;

use super::sources::ConfigArg;
use crate::acl::entry_json;
use crate::question;
use plan::{PlannedAcl, makes_administrator, plan_acls};
use users::ClosedNames;

pub(super) fn no_authorizer_note() -> String {
    format!(
        "the source has no authorizer, so its users may do everything; here each user needs permissions: {}",
        advice!("acl add")
    )
}

/// The source whose permissions are copied.
#[derive(Debug, Args)]
pub struct AclsArgs {
    /// The source's name in the configuration
    source: String,
    /// Add the entries that this cluster lacks, and the revocations of a Quire source; nothing is removed
    #[arg(long)]
    execute: bool,
    /// Do not ask if the command warns of left-out entries or of a change of access; a script needs this in those cases
    #[arg(short, long, requires = "execute")]
    yes: bool,
    #[command(flatten)]
    config: ConfigArg,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(choice: &ClusterChoice, args: &AclsArgs) -> Result<Exit, Failure> {
    let source = args.config.source(&args.source)?;
    match source.acls().await {
        Ok(acls) => {
            connect::with_client(choice, async |client: &Client| copy(client, &source, &acls, args).await)
                .await?
        }
        Err(error) if error.code() == Some(ResponseError::SecurityDisabled) => {
            output::note(&no_authorizer_note())
        }
        Err(error) if error.code() == Some(ResponseError::ClusterAuthorizationFailed) => {
            return Err(
                Failure::failed(error.to_string()).hint("grant the source's user Describe on the cluster")
            );
        }
        Err(error) => return Err(Failure::failed(error.to_string())),
    }
    Ok(Exit::Done)
}

async fn copy(client: &Client, source: &Source, acls: &[SourceAcl], args: &AclsArgs) -> Result<(), Failure> {
    // Kafka lists its users since 2.7. Every renamed principal gets a note in any case.
    let scram_users = source.scram_users().await.unwrap_or_default().into_keys().collect_set();
    let rules = args.config.mapping_rules()?;
    check_rules_match_cluster(client, acls, rules.is_some()).await?;
    let mut plan = plan_acls(acls, &scram_users, rules.as_ref());
    let names = ClosedNames::find(client, source, &scram_users, rules.as_ref()).await?;
    names.withhold_grants(&mut plan);
    let stored = client.admin().list_permissions().await?.bindings.collect_set();
    protect_own_topics(client, source, &stored, &mut plan).await?;
    let copied =
        plan.iter().filter(|planned| !planned.is_left_out).filter_map(|planned| planned.entry.clone());
    let missing = copied.filter(|entry| !stored.contains(entry)).collect_set();
    let mut changes = AccessChanges::default();
    changes.added.bindings.extend(missing.iter().cloned());
    names.add_to(&mut changes);
    // The copies open only what the source has opened, because the plan protects this cluster's own topics.
    let cuts_off_clients = changes != AccessChanges::default()
        && access_preview::print(client, changes, !args.execute).await.warns_of_more_than_openings();
    let excess = describe_excess_access(client, source, &stored, &missing, &plan).await?;
    excess.iter().for_each(|warning| output::note(&format!("warning: {}", one_line(warning))));
    if args.execute && !args.yes {
        confirm(&plan, cuts_off_clients || !excess.is_empty())?;
    }

    // The names are closed first, so that no grant is in force without its revocation.
    names.close(client, args.execute).await?;
    if args.execute {
        client.admin().add_acl_bindings(&Vec::from_iter(missing.iter().cloned())).await?;
    }
    let mut counts = BTreeMap::<_, u64>::new();
    for planned in &plan {
        let status = match &planned.entry {
            _ if planned.is_left_out => "left-out",
            Some(entry) if stored.contains(entry) => "present",
            _ if args.execute => "added",
            _ => "new",
        };
        *counts.entry(status).or_default() += 1;
        print_entry(planned, status, args.output.json)?;
    }
    let counts = Vec::from_iter(
        counts.iter().map(|(status, count)| format!("{} {status}", output::thousands(*count))),
    );
    output::note(&if counts.is_empty() {
        "the source has no entries".to_owned()
    } else {
        counts.join("   ")
    });
    output::note(
        "Kafka's super.users and allow.everyone.if.no.acl.found are not entries, and do not carry over",
    );
    let is_complete = missing.is_empty() && names.is_empty();
    if !args.execute && !is_complete {
        output::note("nothing was changed; --execute adds the new entries");
    }
    Ok(())
}

/// Returns a warning for each new administrator, and for each grant on a mirror that a user of the source has here but not there.
async fn describe_excess_access(
    client: &Client,
    source: &Source,
    stored: &BTreeSet<AclBinding>,
    missing: &BTreeSet<AclBinding>,
    plan: &[PlannedAcl],
) -> Result<Vec<String>, Failure> {
    let administrators = missing.iter().filter(|entry| makes_administrator(entry));
    let mut warnings = Vec::from_iter(administrators.map(|entry| {
        format!(
            "{} becomes an administrator of this cluster, and can read all its topics",
            principal_of(entry)
        )
    }));

    let at_source = plan.iter().filter_map(|planned| planned.entry.as_ref()).collect_set();
    let mut mirrors = client.admin().describe_mirrors(&TopicSelection::All).await?;
    mirrors.retain(|mirror| mirror.source == source.name());
    let grants =
        stored.iter().filter(|entry| entry.resource_type == ResourceType::Topic && !entry.is_denial());
    let is_granted_at_source = |entry: &AclBinding, topic: &str| {
        let mut grants =
            at_source.iter().filter(|other| other.resource_type == ResourceType::Topic && !other.is_denial());
        grants.any(|other| {
            [entry.principal.as_str(), AclBinding::WILDCARD].contains(&other.principal.as_str())
                && [entry.operation, Operation::All].contains(&other.operation)
                && other.covers(topic)
        })
    };
    let is_excess = |entry: &&AclBinding| {
        mirrors.iter().any(|mirror| entry.covers(&mirror.name) && !is_granted_at_source(entry, &mirror.name))
    };

    for entry in grants.filter(is_excess) {
        // An earlier run has reserved the names of the source's users, also of those that the source has deleted since.
        let is_of_source = at_source.iter().any(|other| other.principal == entry.principal)
            || client.admin().describe_principal(&entry.principal).await.is_ok_and(|known| known.is_reserved);
        if is_of_source {
            warnings.push(format!(
                "{} may {} here, but not at the source; remove it with {}",
                principal_of(entry),
                describe_binding(entry),
                advice!("acl remove")
            ));
        }
    }
    Ok(warnings)
}

/// Fails if an entry is left out or another warning was printed, unless the user accepts that.
fn confirm(plan: &[PlannedAcl], has_warned: bool) -> Result<(), Failure> {
    let left_out = Vec::from_iter(plan.iter().filter(|planned| planned.is_left_out));
    let warnings = left_out.iter().map(|planned| {
        format!("an entry for {} is left out: {}", planned.source_principal, planned.notes.concat())
    });
    for warning in warnings.collect_set() {
        output::note(&format!("warning: {}", one_line(&warning)));
    }
    if left_out.is_empty() && !has_warned {
        return Ok(());
    }
    question::require_confirmation("Copy the permissions anyway?", "nothing was changed")
}

/// With other rules than the brokers have, a denial would be stored for a name under which no client logs in.
async fn check_rules_match_cluster(
    client: &Client,
    acls: &[SourceAcl],
    has_rules: bool,
) -> Result<(), Failure> {
    if !acls.iter().filter_map(plan::user_of).any(is_subject) {
        return Ok(());
    }
    let cluster_has_rules = client.admin().preview_access(AccessChanges::default()).await?.has_mapping_rules;

    let difference = match (cluster_has_rules, has_rules) {
        (true, false) => {
            "the brokers have tls.principal_mapping_rules, and this command's configuration has none"
        }
        (false, true) => {
            "this command's configuration has tls.principal_mapping_rules, and the brokers have none"
        }
        _ => return Ok(()),
    };
    let hint = "pass a running broker's configuration with --config, or its rules in QUIRE_TLS_PRINCIPAL_MAPPING_RULES";
    Err(Failure::failed(difference).hint(hint))
}

/// Leaves out the new grants that also cover topics of this cluster that are not mirrors of the source. Other such entries get a note.
async fn protect_own_topics(
    client: &Client,
    source: &Source,
    stored: &BTreeSet<AclBinding>,
    plan: &mut [PlannedAcl],
) -> Result<(), Failure> {
    let mut others = client.admin().list_topics().await?.into_iter().map(|topic| topic.name).collect_set();
    // No entry opens an internal topic by itself.
    others.retain(|name| !is_internal_topic(name));
    let mirrors = client.admin().describe_mirrors(&TopicSelection::All).await?;
    for mirror in mirrors.iter().filter(|mirror| mirror.source == source.name()) {
        others.remove(&mirror.name);
    }
    // Deleted topics count too, because the grant would cover a topic that is undeleted later.
    let deleted = client.admin().list_deleted_topics().await?.topics.into_iter().map(|topic| topic.name);
    others.extend(
        deleted.filter(|name| {
            !mirrors.iter().any(|mirror| mirror.source == source.name() && mirror.name == *name)
        }),
    );
    for planned in plan.iter_mut().filter(|planned| !planned.is_left_out) {
        let Some(entry) = planned.entry.as_ref().filter(|entry| entry.resource_type == ResourceType::Topic)
        else {
            continue;
        };
        let first =
            if entry.is_wildcard() { others.first() } else { others.range(entry.name.clone()..).next() };
        if let Some(topic) = first.filter(|topic| entry.covers(topic)) {
            planned.is_left_out = !entry.is_denial() && !stored.contains(entry);
            if planned.is_left_out {
                planned.notes.clear();
            }
            planned.notes.push(format!("it also covers this cluster's own topics, such as \"{topic}\""));
        }
    }
    Ok(())
}

fn print_entry(planned: &PlannedAcl, status: &str, json: bool) -> Result<(), Failure> {
    let PlannedAcl { source_principal, entry, notes, .. } = planned;
    if json {
        let entry = entry.as_ref().map(entry_json);
        return output::print_json(
            &json!({ "status": status, "source_principal": source_principal, "entry": entry, "notes": notes }),
        );
    }
    let describe = |entry: &AclBinding| format!("{} may {}", principal_of(entry), describe_binding(entry));
    let sentence = entry.as_ref().map_or_else(|| format!("an entry for {source_principal}"), describe);
    output::print(&format!("{status:8}  {}\n", one_line(&sentence)))?;
    notes.iter().try_for_each(|note| output::print(&format!("{:8}  ! {}\n", "", one_line(note))))
}
