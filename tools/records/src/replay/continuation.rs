//! Prints the command that continues an unfinished `--into`.

use std::io::{self, Write};

use clap::parser::ValueSource;
use quire_command::choice::ClusterChoice;
use quire_command::output::{self, counted};
use quire_command::replay::continuation::Continuation;
use quire_command::replay::copy::CopyPartitioner;
use quire_protocol::command;

/// The flags that the command sets itself. It repeats all others.
const REPLACED_FLAGS: [&str; 8] =
    ["from", "from-beginning", "until", "between", "partition", "count", "skip-copied", "profile"];

/// The part of a replay that remains, and the rest of its `--count`.
#[derive(Debug)]
pub(super) struct RemainingReplay {
    pub(super) rest: Continuation,
    pub(super) count: Option<u64>,
    /// The partitioner, if no flag has named it. The keys of a partial copy might suggest another one.
    pub(super) found_partitioner: Option<CopyPartitioner>,
}

impl RemainingReplay {
    /// Prints the command as the last line of standard error.
    pub(super) fn print(&self, choice: &ClusterChoice, topic: &str, quire: clap::Command) {
        let mut flags = repeated_flags(quire);
        // The profile may come from a variable that was set for this command only.
        flags.extend(choice.explicit_profile().map(|profile| output::shell_option("--profile", &profile)));
        let mut options = self.rest.options();
        if let Some(count) = self.count {
            options.insert(2, ("--count", count.to_string()));
        }
        // Where several hashes fit, murmur2 is chosen anyway.
        if let Some(partitioner) = self.found_partitioner.filter(|found| *found != CopyPartitioner::Murmur2) {
            options.push(("--partitioner", partitioner.name()));
        }
        flags.extend(options.iter().map(|(name, value)| format!("{name} {value}")));

        output::note(&match self.rest.repeats {
            _ if self.rest.is_repeatable() => "to continue:".to_owned(),
            0 => "to continue, run this once:".to_owned(),
            records => format!("to continue, run this once; it may repeat {}:", counted(records, "record")),
        });
        // A note would replace some symbols of a filter in an ASCII locale.
        let _ = writeln!(io::stderr(), "  {}", command!("replay {}", topic).flags(&flags.join(" ")));
    }
}

/// Returns the other flags of this process, in their long forms and quoted for a shell.
fn repeated_flags(mut quire: clap::Command) -> Vec<String> {
    let matches = quire.try_get_matches_from_mut(std::env::args_os()).unwrap_or_default();
    let Some((replay, matches)) = quire.find_subcommand("replay").zip(matches.subcommand_matches("replay"))
    else {
        return Vec::new();
    };

    let mut flags = Vec::new();
    for argument in replay.get_arguments() {
        let id = argument.get_id().as_str();
        let Some(long) = argument.get_long() else { continue };
        if REPLACED_FLAGS.contains(&long) || matches.value_source(id) != Some(ValueSource::CommandLine) {
            continue;
        }
        let flag = format!("--{long}");
        if argument.get_action().takes_values() {
            let values = matches.get_raw(id).into_iter().flatten();
            flags.extend(values.map(|value| output::shell_option(&flag, &value.to_string_lossy())));
        } else {
            flags.push(flag);
        }
    }
    flags
}
