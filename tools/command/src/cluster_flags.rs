//! Makes advised commands act on the cluster of this invocation. Pasted without its flags, advice would act on the default cluster.

use std::fmt::Display;
use std::sync::OnceLock;

use quire_client::Profile;
use quire_client::advice::{self, Audience};
use quire_protocol::advice::{Command, Sentence};

use crate::choice::ClusterChoice;

/// Returns the text of a [`command!`](quire_protocol::command), with the flags that select this invocation's cluster.
#[macro_export]
macro_rules! advice {
    ($($words:tt)*) => {
        $crate::cluster_flags::advise(quire_protocol::command!($($words)*))
    };
}

/// A broker advises these to a user who lacks a permission or has reached a quota.
const ADMINISTRATORS_COMMANDS: &[&str] = &["acl add", "acl remove", "quota set"];
const ADMINISTRATOR_PLACEHOLDER: &str = "--profile ADMINISTRATOR";

static CHOICE: OnceLock<ClusterChoice> = OnceLock::new();

/// Sets the cluster of all later advice.
pub fn set_cluster(choice: &ClusterChoice) {
    CHOICE.get_or_init(|| choice.clone());
    advice::set_flags(flags_of);
}

/// Returns the text of a command, with the flags that select this invocation's cluster.
pub fn advise(command: Command) -> String {
    command.for_cluster(&cluster_flags()).to_string()
}

/// As [`advise`], for a command that this invocation's user may not run.
pub(crate) fn advise_administrator(command: Command) -> String {
    command.for_cluster(ADMINISTRATOR_PLACEHOLDER).to_string()
}

/// Returns the text of an error or a [`Sentence`] of this process, with those flags in its commands. The client has added them to its
/// own texts and to those of brokers.
pub fn with_cluster_flags(sentence: impl Display) -> String {
    advice::render(Sentence::new(sentence), Audience::User)
}

fn flags_of(command: &Command, audience: Audience) -> String {
    let grants = ADMINISTRATORS_COMMANDS.iter().any(|subcommand| command.starts_with(subcommand));
    match audience {
        Audience::User if grants => administrator_flags(),
        Audience::OtherAdministrator => administrator_flags(),
        Audience::User | Audience::Administrator => cluster_flags(),
    }
}

fn cluster_flags() -> String {
    CHOICE.get().map(ClusterChoice::shell_flags).unwrap_or_default()
}

/// Returns no flags if the default profile is for the same cluster, and otherwise a placeholder.
fn administrator_flags() -> String {
    let Some(choice) = CHOICE.get().filter(|choice| choice.explicit_profile().is_some()) else {
        return cluster_flags();
    };
    let default = Profile::default_name().and_then(|name| Profile::load_name_or_file(&name));
    // A profile that was read from a pipe cannot be read again.
    let chosen = choice.file().and_then(|file| Profile::load_file(&file).ok());
    match default.ok().zip(chosen).is_some_and(|(default, chosen)| default.has_same_authority(&chosen)) {
        true => String::new(),
        false => ADMINISTRATOR_PLACEHOLDER.to_owned(),
    }
}
