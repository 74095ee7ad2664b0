//! Keeps the records of a dump from replacing newer values of their keys.

use quire_client::{Client, ConsumedRecord};
use quire_command::failure::{Exit, Failure};
use quire_command::interface::Interface;
use quire_command::output;
use quire_command::replay::newer_values::NewerValues;

use super::{Input, ProduceArgs, once};
use quire_command::record_input::InputRecord;

/// The default leaves out no record.
#[derive(Default)]
pub(super) struct DumpGuard(Option<NewerValues>);

impl DumpGuard {
    pub(super) async fn new(client: &Client, args: &ProduceArgs) -> Result<DumpGuard, Failure> {
        if args.input != Input::Ndjson || args.overwrite_keys {
            return Ok(DumpGuard::default());
        }
        Ok(DumpGuard(NewerValues::of(client, &args.topic, Interface::CommandLine).await?))
    }

    pub(super) async fn leaves_out(
        &mut self,
        input: &InputRecord,
        args: &ProduceArgs,
    ) -> Result<bool, Failure> {
        match &mut self.0 {
            Some(newer) if input.is_dumped => {
                let id = once::id_of(args, input.line, &input.record);
                let is_own = |stored: &ConsumedRecord| args.once.has_stored(stored);
                newer.outdates_dumped(&input.record, input.original_partition, id.as_deref(), is_own).await
            }
            _ => Ok(false),
        }
    }

    /// Prints how many records were left out. Returns the exit code for a load that has no other failure.
    pub(super) fn report(&self) -> Exit {
        let Some(newer) = &self.0 else { return Exit::Done };
        if let Some(left_out) = newer.describe_left_out() {
            output::note(&format!("warning: {left_out}"));
        }
        if newer.is_incomplete() { Exit::Failed } else { Exit::Done }
    }
}
