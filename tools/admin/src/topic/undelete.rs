//! `quire topic undelete` and `quire topic list --deleted`.

use clap::Args;
use quire_client::{Admin, Client, DeletedTopic, DeletedTopics, ErrorCode, TopicDescription, UndeletedTopic};
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::output::{self, Align, Palette, Table, counted, one_line, thousands};
use quire_command::time;
use quire_command::topic::partitions::{is_count_known, record_count, total_offsets};
use quire_command::topic::undeletion;
use quire_command::{access_preview, advice};
use quire_protocol::command;
use serde::Serialize;
use serde_json::{Value, json};

use super::{format_headline, topic_json};
use crate::preview::PreviewArgs;
use crate::retry::retry_if_outcome_unknown;

fn list_hint() -> String {
    format!("see what can come back: {}", advice!("topic list --deleted"))
}

/// A deleted topic.
#[derive(Debug, Args)]
#[command(after_help = "\
Records, offsets, settings and the archive return, and each group continues at its committed offsets.
If clients have created the topic again, that newer topic gets another name, and the command prints the replay of its records.
Denials follow those records. With --as, the command first lists the users to whom the new name opens the records.

Examples:
  quire topic undelete flights
  quire topic undelete flights --as flights-old")]
pub struct UndeleteArgs {
    /// Its name; or its id, for an earlier one of several topics that had the name
    topic: String,
    /// Give it this name instead of its own
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Rename a newer topic that has its name, even if that one was created on purpose
    #[arg(long, conflicts_with = "new_name")]
    set_aside: bool,
    #[command(flatten)]
    preview: PreviewArgs,
    #[command(flatten)]
    output: JsonArg,
}

#[derive(Serialize)]
struct UndeletedJson {
    #[serde(flatten)]
    topic: Value,
    set_aside: Option<Newcomer>,
    warnings: Vec<String>,
}

/// The topic that had taken the name.
#[derive(Serialize)]
struct Newcomer {
    name: String,
    records: Option<u64>,
    replay: Option<String>,
    #[serde(skip)]
    count: String,
}

pub(super) async fn run(client: &Client, args: &UndeleteArgs) -> Result<(), Failure> {
    let admin = client.admin();
    let before = admin.list_deleted_topics().await?;
    let topic = match args.find_undeleted(&before) {
        Some(done) => {
            output::note("it was undeleted already, so nothing changes");
            if args.preview.dry_run {
                return Ok(());
            }
            admin.describe_topic_metadata(&done.name).await?
        }
        None => {
            let deleted = args.find_deleted(&before)?;
            let name = args.new_name.as_deref().unwrap_or(&deleted.name);
            check_name(&admin, args, deleted).await?;
            if !args.preview.review(client, access_preview::copy_of(&deleted.name, name)).await? {
                return Ok(());
            }
            undelete(&admin, args, deleted).await?
        }
    };
    if !args.output.json {
        output::print(&format!("undeleted {}\n", format_headline(&topic, Palette::stdout())))?;
    }

    let after = admin
        .list_deleted_topics()
        .await
        .map_err(|error| Failure::from(error).hint("the topic is back; repeat the command for its report"))?;
    let undeleted = after.undeleted.iter().find(|undeleted| undeleted.id == topic.id);
    let old_name = before
        .topics
        .iter()
        .find(|deleted| deleted.id == topic.id)
        .map_or(&args.topic, |deleted| &deleted.name);
    // This comes before any wait, because a repetition of an interrupted command no longer knows the old name.
    let former_name = if args.new_name.is_some() { old_name } else { &topic.name };
    let mut warnings = undeletion::move_sent_letters(&admin, former_name, &topic, undeleted).await;

    let topic = admin.describe_topic_at_leaders(&topic.name).await.unwrap_or(topic);
    warnings.extend(undeletion::list_topic_warnings(&topic, undeleted));
    let groups = undeletion::wait_for_groups(&admin, &topic).await;
    warnings.extend(groups.sentences);
    let outcome = match groups.may_skip {
        true => Err(Failure::failed("the topic is undeleted, but a running group may skip records of it")),
        false => Ok(()),
    };
    if args.new_name.as_ref().is_some_and(|name| name != old_name) {
        output::note(&format!("consumers read the topic only if they subscribe to \"{}\"", topic.name));
        warnings.extend(undeletion::list_groups_behind(&admin, &topic).await);
    }
    let set_aside = describe_newcomer(client, undeleted).await;
    if args.output.json {
        let topic = admin.describe_topic(&topic.name).await.unwrap_or(topic);
        return output::print_json(&UndeletedJson { topic: topic_json(&topic), set_aside, warnings })
            .and(outcome);
    }

    warnings.iter().for_each(|warning| output::note(&format!("warning: {warning}")));
    let others = after.topics.iter().filter(|other| other.name == args.topic).count() as u64;
    if others > 0 {
        output::note(&format!("{} had this name; {}", counted(others, "other deleted topic"), list_hint()));
    }
    if let Some(newcomer) = set_aside {
        newcomer.print(&topic.name);
    }
    outcome
}

impl UndeleteArgs {
    /// Returns the topic if this command has run before. A repetition must not take an earlier topic of the same name.
    fn find_undeleted<'a>(&self, deleted: &'a DeletedTopics) -> Option<&'a UndeletedTopic> {
        deleted.undeleted.iter().find(|topic| match &self.new_name {
            Some(name) => topic.id.to_string() == self.topic && topic.name == *name,
            None => topic.id.to_string() == self.topic || topic.name == self.topic,
        })
    }

    fn find_deleted<'a>(&self, deleted: &'a DeletedTopics) -> Result<&'a DeletedTopic, Failure> {
        let is_named = |topic: &&DeletedTopic| topic.name == self.topic || topic.id.to_string() == self.topic;
        deleted.topics.iter().rfind(is_named).ok_or_else(|| {
            let failure = Failure::failed(format!("no deleted topic \"{}\" is kept", one_line(&self.topic)));
            match deleted.undelete_time.is_zero() {
                true => failure.hint("deletions are final here: broker.undelete_ms is 0"),
                false => failure.hint(list_hint()),
            }
        })
    }
}

/// Checks the name before the preview, whose advice would otherwise be about another topic.
async fn check_name(admin: &Admin, args: &UndeleteArgs, topic: &DeletedTopic) -> Result<(), Failure> {
    let name = args.new_name.as_deref().unwrap_or(&topic.name);
    if args.preview.dry_run {
        quire_engine::controller::check_topic_name(name)
            .map_err(|error| Failure::usage(error.to_string()))?;
    }
    let is_taken = admin.list_topics().await?.iter().any(|other| other.name == name && other.id != topic.id);
    if is_taken && args.new_name.is_some() {
        return Err(taken_name_failure(admin, args, topic).await);
    }

    if is_taken && args.preview.dry_run {
        let condition = if args.set_aside {
            ""
        } else {
            " if clients have created it; otherwise the undeletion needs --set-aside"
        };
        let aside = undeletion::set_aside_name(topic);
        output::note(&format!("note: a newer topic has the name, and is renamed to {aside}{condition}"));
    }
    Ok(())
}

async fn undelete(
    admin: &Admin,
    args: &UndeleteArgs,
    topic: &DeletedTopic,
) -> Result<TopicDescription, Failure> {
    let aside = undeletion::set_aside_name(topic);
    let result = match &args.new_name {
        Some(name) => retry_if_outcome_unknown(|| admin.undelete_topic(topic.id, name)).await,
        None => {
            retry_if_outcome_unknown(|| admin.undelete_topic_in_place(topic, &aside, args.set_aside)).await
        }
    };
    match result {
        Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) && !args.set_aside => {
            Err(taken_name_failure(admin, args, topic).await)
        }
        result => Ok(result?),
    }
}

async fn taken_name_failure(admin: &Admin, args: &UndeleteArgs, topic: &DeletedTopic) -> Failure {
    let name = args.new_name.as_deref().unwrap_or(&topic.name);
    let mut failure = Failure::failed(format!("another topic has the name \"{}\" now", one_line(name)));
    let command = |flags: &str| output::advise(command!("topic undelete {}", topic.id).flags(flags));
    if args.new_name.is_none() {
        failure = failure
            .hint(format!("to rename that one, and move its clients here: {}", command("--set-aside")));
    }

    let taken = admin.list_topics().await.unwrap_or_default();
    let suffixes =
        ["-undeleted".to_owned()].into_iter().chain((2..).map(|number| format!("-undeleted-{number}")));
    let mut names = suffixes.map(|suffix| undeletion::with_suffix(&topic.name, &suffix));
    let free =
        names.find(|name| taken.iter().all(|other| other.name != *name)).expect("the names do not end");
    failure.hint(format!("to use another name: {}", command(&output::shell_option("--as", &free))))
}

async fn describe_newcomer(client: &Client, undeleted: Option<&UndeletedTopic>) -> Option<Newcomer> {
    let undeleted = undeleted?;
    let name = undeleted.set_aside.clone()?;
    let described = client.admin().describe_topic_at_leaders(&name).await.ok();
    let records = described.as_ref().filter(|topic| is_count_known(topic)).map(total_offsets);
    let count = described.as_ref().map_or("an unknown number of records".to_owned(), record_count);

    let into = output::shell_option("--into", &undeleted.name);
    let mut flags = format!(
        "{into} --flat-out --keep-newer-keys --skip-copied {}",
        undeletion::replay_offsets(undeleted)
    );
    // The replay asks for a choice if the two topics disagree, or if it can neither follow their keys nor keep the partitions.
    if let (Ok(found), Ok(newcomer)) =
        (client.topic_partitioner(&undeleted.name).await, client.topic_partitioner(&name).await)
    {
        match found.hash().filter(|_| found.has_keys()) {
            Some(hash) if newcomer.has_keys() && newcomer.hash() != Some(hash) => {
                flags += &format!(" --partitioner {}", hash.name())
            }
            None if found.partitions() != newcomer.partitions()
                && (found.hash().is_none() || newcomer.hash().is_none()) =>
            {
                flags += " --partitioner murmur2";
            }
            _ => {}
        }
    }

    // The count lacks the last records if they are not committed yet.
    let has_bytes =
        described.iter().flat_map(|topic| &topic.partitions).any(|partition| partition.size_bytes > 0);
    let replay =
        (records != Some(0) || has_bytes).then(|| output::advise(command!("replay {}", name).flags(&flags)));
    Some(Newcomer { name, records, replay, count })
}

impl Newcomer {
    fn print(&self, earlier_name: &str) {
        output::note("running groups return to the offsets that they had committed, and may repeat records");
        output::note(
            "consumers that assign their own partitions keep their positions, and may skip records: stop and reset them",
        );
        output::note(&format!(
            "the newer topic \"{earlier_name}\" is now \"{}\", with {}",
            self.name, self.count
        ));
        if let Some(replay) = &self.replay {
            output::note("to append them, before you delete that topic:");
            output::note(&format!("  {replay}"));
        }
    }
}

pub(super) async fn list(client: &Client, format: &JsonArg) -> Result<(), Failure> {
    let topics = client.admin().list_deleted_topics().await?.topics;
    if format.json {
        return topics.iter().try_for_each(|topic| {
            output::print_json(&json!({
                "name": topic.name,
                "id": topic.id.to_string(),
                "partitions": topic.partitions,
                "deleted_at": topic.deleted_at.0,
                "expires_at": topic.expires_at.0,
                "records": topic.records,
                "size_bytes": topic.size_bytes,
            }))
        });
    }
    if topics.is_empty() {
        output::note("no deleted topic is kept");
        return Ok(());
    }
    let columns = [
        ("TOPIC", Align::Left),
        ("PARTITIONS", Align::Right),
        ("RECORDS", Align::Right),
        ("SIZE", Align::Right),
        ("DELETED", Align::Left),
        ("KEPT UNTIL", Align::Left),
        ("ID", Align::Left),
    ];
    let mut table = Table::new(&columns).optional_columns(&["PARTITIONS", "RECORDS", "DELETED"]);
    for topic in &topics {
        let [deleted, expires] = [topic.deleted_at, topic.expires_at].map(time::show_seconds);
        table.row(vec![
            topic.name.clone(),
            thousands(topic.partitions.into()),
            topic.records.map_or("-".to_owned(), thousands),
            topic.size_bytes.map_or("-".to_owned(), output::bytes),
            deleted,
            expires,
            topic.id.to_string(),
        ]);
    }
    output::print(&table.render(Palette::stdout()))?;

    let total = topics.iter().filter_map(|topic| topic.size_bytes).sum();
    let purge = advice!("topic delete {} --purge", "ID");
    output::note(&format!("they keep {} on the disks; to erase one now: {purge}", output::bytes(total)));
    Ok(())
}
