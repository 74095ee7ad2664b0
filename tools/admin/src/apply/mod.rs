//! `quire apply`: gives a cluster the topics, users, permissions, quotas and groups' settings that a file declares.
//!
//! ```text
//! document ──► declaration ──► plan ──► changes ──► requests
//!             cluster's state ──┘
//! ```
//!
//! A run stores no state of its own, so the next run completes one that has failed.

mod change;
mod declaration;
mod document;
mod effects;
mod fields;
mod plan;
mod requests;
use quire_command::CommandFuture;

#[cfg(test)]
mod tests;

use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quire_client::Client;
use quire_command::choice::ClusterChoice;
use quire_command::failure::{Exit, Failure, describe_io};
use quire_command::flags::{JsonArg, path_parser};
use quire_command::output::{self, Palette, counted};
use quire_command::{connect, time};

use crate::retry::Wait;
use crate::user::password;
use change::Change;
use declaration::{Declaration, SecretSource};
use document::{Document, Problem};
use effects::AccessEffects;
use plan::{Plan, Prune};
use requests::RunError;

/// The most problems in one error.
const PROBLEMS_SHOWN: usize = 20;
const UNCHANGED: &str = "nothing was changed";

/// A file to apply.
#[derive(Debug, Args)]
#[command(after_help = "\
The whole file is checked before the first change, and a second run changes nothing. The keys are the flags of 'topic create',
'user create', 'acl add' and 'quota set'. A group has a name and a config, as a topic has.
A declared user loses the grants that the file lacks. Another principal that the file grants something loses such grants only on the
resources that the file names.

Examples:
  quire apply cluster.toml --dry-run
  quire apply cluster.toml --prune permissions,quotas

A file:
  [[topics]]
  name = \"orders\"
  config = { \"retention.ms\" = \"30d\" }

  [[users]]
  name = \"billing\"
  password_env = \"BILLING_PASSWORD\"
  may = [\"consume:orders\", \"member:billing\"]")]
pub struct ApplyArgs {
    /// TOML or JSON with lists of topics, users, permissions, quotas and groups; - is standard input
    #[arg(value_parser = path_parser())]
    file: PathBuf,
    /// Only show the difference
    #[arg(long)]
    dry_run: bool,
    /// Also remove undeclared entries of these kinds
    #[arg(long, value_name = "KIND,...", value_delimiter = ',')]
    prune: Vec<Prune>,
    /// Allow deleting topics, lowering their retention or replicas, adding a cleanup policy, and adding partitions to a compacted or
    /// indexed topic
    #[arg(long)]
    allow_data_loss: bool,
    /// Allow cutting off connected clients, and creating a user whose name an outside certificate may have
    #[arg(long)]
    allow_access_loss: bool,
    /// Allow opening existing topics to all clients, by a lifted denial, or by a prefix that looks like one topic's name
    #[arg(long)]
    allow_wider_access: bool,
    /// Keep each replaced password valid for this long, up to 90 days [default: it ends at once]
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    keep_old_password: Option<Duration>,
    /// Retry for up to this long while the cluster is unreachable, or lacks a controller or brokers
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    output: JsonArg,
}

/// The state of the command across the attempts of `--wait`.
struct Run<'a> {
    args: &'a ApplyArgs,
    document: &'a Document,
    declared: &'a Declaration,
    reported: u64,
    has_sent_changes: bool,
    /// A failed write does not stop the changes, or `| head` would leave half of them undone.
    printed: Result<(), Failure>,
}

/// Runs `quire apply`.
///
/// # Errors
/// If the file is invalid, a change is not possible or not allowed, or a request fails.
pub fn run<'a>(choice: &'a ClusterChoice, args: &'a ApplyArgs) -> CommandFuture<'a> {
    Box::pin(execute(choice, args))
}

async fn execute(choice: &ClusterChoice, args: &ApplyArgs) -> Result<Exit, Failure> {
    let document = &Document::read(&args.file)?;
    let declared = &Declaration::parse(&document.text, &|source| read_secret(&args.file, source))
        .map_err(|problems| refuse(Exit::Usage, document, problems).hint(UNCHANGED))?;
    args.prune.iter().try_for_each(|kind| check_prunable(declared, *kind))?;
    let mut run = Run { args, document, declared, reported: 0, has_sent_changes: false, printed: Ok(()) };
    let mut wait = Wait::new(args.wait);
    loop {
        let attempt =
            connect::with_client(choice, async |client: &Client| Ok(run.attempt(client).await)).await;
        let Err(RunError { failure, is_temporary }) = attempt.unwrap_or_else(|failure| Err(failure.into()))
        else {
            break;
        };
        if !matches!(&failure, Failure::Error { what, .. } if is_temporary && wait.pause(what).await) {
            return Err(connect::with_profile_hint(choice, failure).hint(match run.has_sent_changes {
                true => format!(
                    "stopped after {}; another run continues from there",
                    counted(run.reported, "change")
                ),
                false => UNCHANGED.to_owned(),
            }));
        }
    }
    output::note(&match run.reported {
        0 => "no changes".to_owned(),
        count if args.dry_run => format!("would make {}", counted(count, "change")),
        count => format!("made {}", counted(count, "change")),
    });
    run.printed.map(|()| Exit::Done)
}

impl Run<'_> {
    async fn attempt(&mut self, client: &Client) -> Result<(), RunError> {
        let (args, declared) = (self.args, self.declared);
        let mut plan =
            Plan::new(declared, &requests::read_state(client, declared, &args.prune).await?, &args.prune);
        let is_temporary = plan.problems.is_empty();
        let problems = Vec::from_iter(plan.problems.into_iter().chain(plan.waiting_for_brokers));
        if !problems.is_empty() {
            return Err(RunError { failure: refuse(Exit::Failed, self.document, problems), is_temporary });
        }
        plan.warnings.extend(effects::mark_moved_keys(client, &mut plan.changes).await?);
        let mut access = AccessEffects::default();
        if !self.has_sent_changes {
            plan.warnings.iter().for_each(|warning| output::note(&format!("warning: {warning}")));
            plan.notes.iter().for_each(|note| output::note(&format!("note: {note}")));
            effects::print_losses(client, &plan.changes).await;
            access = effects::print(client, &plan.changes, &declared.permissions, args).await?;
        }
        if args.dry_run {
            plan.changes.iter().for_each(|change| self.report(change));
        }
        if !args.allow_data_loss {
            check_no_loss(&plan.changes)?;
        }
        if access.cuts_off_clients && !args.allow_access_loss {
            let what = "clients may lose access, as the warnings say; to agree, add --allow-access-loss";
            return Err(Failure::failed(what).into());
        }
        if access.opens_unnamed_topics && !args.allow_wider_access {
            let what = "more clients can read existing topics, as the warnings say; to agree, add --allow-wider-access";
            let hint = "'may' and 'prefix' cover every name that begins with their text; a permission's 'topic' is one exact name";
            return Err(Failure::failed(what).hint(hint).into());
        }
        if args.dry_run {
            return Ok(());
        }
        requests::check_allowed(client, &plan.changes).await?;
        self.has_sent_changes = true;
        requests::execute(client, declared, &plan.changes, args.keep_old_password, |change| {
            self.report(change)
        })
        .await
    }

    fn report(&mut self, change: &Change) {
        self.reported += 1;
        if self.printed.is_ok() {
            self.printed = match self.args.output.json {
                true => output::print_json(&change.json(self.args.dry_run)),
                false => output::print(&change.line(Palette::stdout())),
            };
        }
    }
}

/// The error omits the path and the variable's name, which may be the password itself by mistake.
fn read_secret(file: &Path, source: SecretSource) -> Result<Vec<u8>, String> {
    match source {
        SecretSource::File(path) => {
            // The leading `.` keeps `-` from meaning standard input.
            let path = Path::new(".").join(file).with_file_name(path);
            password::read_file(&path)
                .map_err(|error| format!("the file cannot be read: {}", describe_io(&error)))
        }
        SecretSource::Variable(name) => std::env::var_os(name)
            .map(OsStringExt::into_vec)
            .ok_or_else(|| "the variable is not set".to_owned()),
    }
}

/// Refuses to prune a kind that the file does not mention, as with a wrong or truncated file.
fn check_prunable(declared: &Declaration, kind: Prune) -> Result<(), Failure> {
    let section = match kind {
        Prune::Permissions if declared.principals().next().is_some() => return Ok(()),
        Prune::Settings => return Ok(()),
        Prune::Permissions => "permissions",
        Prune::Quotas => "quotas",
        Prune::Users => "users",
        Prune::Topics => "topics",
    };
    if declared.sections.contains(&section) {
        return Ok(());
    }
    Err(Failure::usage(format!("the file has no {section}, so --prune would remove all {section}"))
        .hint(format!("if you mean that, declare an empty list: {section} = []")))
}

fn check_no_loss(changes: &[Change]) -> Result<(), Failure> {
    let losses = Vec::from_iter(changes.iter().filter(|change| change.may_lose_data));
    if losses.is_empty() {
        return Ok(());
    }
    let what = format!(
        "{} may lose records; to agree, add --allow-data-loss",
        counted(losses.len() as u64, "change")
    );
    let hints = first_lines(losses.iter().map(|change| change.line(Palette::stderr()).trim_end().to_owned()));
    Err(Failure::Error { exit: Exit::Failed, what, hints })
}

fn refuse(exit: Exit, document: &Document, mut problems: Vec<Problem>) -> Failure {
    problems.sort_by_key(|problem| problem.at);
    let mut lines = first_lines(problems.iter().map(|problem| output::one_line(&document.describe(problem))));
    Failure::Error { exit, what: lines.remove(0), hints: lines }
}

fn first_lines(lines: impl ExactSizeIterator<Item = String>) -> Vec<String> {
    let omitted = lines.len().saturating_sub(PROBLEMS_SHOWN) as u64;
    lines
        .take(PROBLEMS_SHOWN)
        .chain((omitted > 0).then(|| format!("and {} more", output::thousands(omitted))))
        .collect()
}
