//! `quire mirror check`: sends a source the requests that a mirror sends, and lists what would not carry over. It changes nothing.

mod access;
mod brokers;
mod destination;
mod findings;
mod topics;

use clap::Args;
use quire_command::choice::ClusterChoice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Palette, counted};
use quire_node::mirror_source::{Source, SourceError};
use quire_node::tls::mapping_rules::MappingRules;
use quire_protocol::command;
use serde_json::json;

use super::sources::ConfigArg;
use findings::{Findings, Level, Subject};

/// The source and topics to check.
#[derive(Debug, Args)]
#[command(after_help = "\
Connects from this machine, so run it where the brokers run. It changes nothing, and works without a Quire cluster. The source's user
needs Read and DescribeConfigs on the topics, and Describe on the groups. Exits with 1 if it finds a problem.")]
pub struct CheckArgs {
    /// The source's name in the configuration
    source: String,
    /// The topics to check [default: all]
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Check the topics whose names begin with this
    #[arg(long, value_name = "TEXT", conflicts_with = "topics")]
    prefix: Option<String>,
    #[command(flatten)]
    config: ConfigArg,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(choice: &ClusterChoice, args: &CheckArgs) -> Result<Exit, Failure> {
    let (source, mut findings) = (args.config.source(&args.source)?, Findings::default());
    let rules = args.config.mapping_rules()?;
    let checked = check(choice, args, &source, rules.as_ref(), &mut findings).await;
    let (cluster_id, topics) =
        checked.map_err(|error| findings.add(Level::Problem, Subject::Connection, error)).ok().unzip();
    let (problems, warnings) = (findings.count(Level::Problem), findings.count(Level::Warning));
    let printed = match args.output.json {
        true => output::print_json(&json!({
            "source": args.source,
            "cluster_id": cluster_id,
            "ok": problems == 0,
            "topics": topics.unwrap_or_default(),
            "findings": findings.to_json(),
        })),
        false => output::print(&findings.render(Palette::stdout())),
    };
    let selection = match &args.prefix {
        Some(prefix) => output::shell_option("--prefix", prefix),
        None if args.topics.is_empty() => "--all".to_owned(),
        None => Vec::from_iter(args.topics.iter().map(|topic| output::shell_quote(topic))).join(" "),
    };
    let next = if problems == 0 {
        format!("   next: {}", output::advise(command!("mirror start {}", args.source).flags(&selection)))
    } else {
        String::new()
    };
    output::note(&format!("{}, {}{next}", counted(problems, "problem"), counted(warnings, "warning")));
    if problems == 0 { printed.map(|()| Exit::Done) } else { Ok(Exit::Failed) }
}

/// Returns the source's cluster id and the selected topics.
async fn check(
    choice: &ClusterChoice,
    args: &CheckArgs,
    source: &Source,
    rules: Option<&MappingRules>,
    findings: &mut Findings,
) -> Result<(String, Vec<String>), SourceError> {
    let mut metadata = source.metadata((!args.topics.is_empty()).then_some(&args.topics[..])).await?;
    topics::select(source, args, &mut metadata, findings).await;
    let names = Vec::from_iter(metadata.topics.keys().cloned());
    // Further requests to an unreachable broker would only repeat its finding.
    let unreachable = brokers::check_brokers(source, &metadata, findings).await;
    metadata.brokers.retain(|id, _| !unreachable.contains(id));
    let defaults = topics::check_settings(source, &names, findings).await;
    access::check_groups(source, &metadata, findings).await;
    access::check_quotas(source, findings).await;
    let mut users = access::check_permissions(source, rules, findings).await;
    destination::check_destination(choice, source, &metadata, &defaults, &mut users, findings).await;
    for user in &users {
        let message = match quire_engine::controller::check_user_name(user) {
            Ok(()) => {
                format!(
                    "passwords and certificates do not carry over: create these users with {}",
                    command!("user create")
                )
            }
            Err(refusal) => format!("these users need another name here: {refusal}"),
        };
        findings.add_for(user, Level::Warning, Subject::Users, message);
    }
    Ok((metadata.cluster_id, names))
}
