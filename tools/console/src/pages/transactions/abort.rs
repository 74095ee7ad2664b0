//! Aborts a transaction. Each form identifies the transaction that the page showed, because its producer may have begun another since.

use std::sync::Arc;

use maud::html;
use quire_client::{PartitionIndex, TransactionDescription, TransactionState};
use quire_command::failure::Failure;
use quire_command::output::thousands;
use quire_command::transaction::hanging::{Checked, PartitionAbort};
use quire_command::transaction::id_failure;
use serde::{Deserialize, Serialize};

use super::ids;
use crate::change::{Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;

/// Aborts through the coordinator, in all partitions.
#[derive(PartialEq, Serialize, Deserialize)]
pub struct AbortTransaction {
    id: String,
    started_at: Option<i64>,
}

/// Aborts a hanging transaction in one partition.
#[derive(Serialize, Deserialize)]
pub struct AbortInPartition {
    topic: String,
    partition: u32,
    producer_id: u64,
    first_offset: u64,
    force: bool,
}

impl AbortTransaction {
    pub fn of(transaction: &TransactionDescription) -> AbortTransaction {
        AbortTransaction {
            id: transaction.transactional_id.clone(),
            started_at: transaction.started_at.map(|at| at.0),
        }
    }

    async fn check(&self, context: &Context) -> Result<TransactionDescription, Failure> {
        let current = ids::describe(context, &self.id).await?;
        let is_same = current.state == TransactionState::Ongoing && AbortTransaction::of(&current) == *self;
        is_same.then_some(current).ok_or_else(ended_failure)
    }
}

impl Change for AbortTransaction {
    const PATH: &'static str = "/changes/abort-transaction";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let transaction = self.check(context).await?;
        let command = CommandLine::new(&context.options.choice, "transaction abort").argument(&self.id);
        Ok(Preview {
            title: format!("Abort the transaction of {}?", self.id),
            effect: html! {
                p { "This discards the transaction's records and offsets, and fences its producer. The transaction includes:" }
                (ids::render_participants(&transaction.partitions, &transaction.groups))
            },
            command: Some(command.optional("--started-at", self.started_at).flag("--yes", true)),
            confirmation: Confirmation::Destructive("Abort"),
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        // The request names only the id, so the check comes immediately before it.
        self.check(context).await?;
        context
            .client
            .admin()
            .abort_transaction(&self.id)
            .await
            .map_err(|error| id_failure("abort", &self.id, error))?;
        Ok(Outcome::done(format!("Aborted the transaction of {}, and fenced its producer.", self.id)))
    }
}

impl AbortInPartition {
    pub fn of(topic: &str, Checked { open, is_hanging, .. }: &Checked) -> AbortInPartition {
        AbortInPartition {
            topic: topic.to_owned(),
            partition: open.partition.0,
            producer_id: open.producer_id,
            first_offset: open.first_offset.0,
            force: is_hanging.is_none(),
        }
    }

    fn request(&self) -> PartitionAbort<'_> {
        PartitionAbort {
            topic: &self.topic,
            partition: PartitionIndex(self.partition),
            producer_id: self.producer_id,
            is_forced: self.force,
        }
    }

    async fn check(&self, context: &Context) -> Result<Checked, Failure> {
        let checked = self.request().check(&context.client).await?;
        (checked.open.first_offset.0 == self.first_offset).then_some(checked).ok_or_else(ended_failure)
    }

    fn describe(&self) -> String {
        format!(
            "the transaction of producer {} in partition {} of {}",
            self.producer_id, self.partition, self.topic
        )
    }
}

impl Change for AbortInPartition {
    const PATH: &'static str = "/changes/abort-hanging-transaction";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        self.force = self.check(context).await?.is_hanging.is_none();
        let command = CommandLine::new(&context.options.choice, "transaction abort")
            .option("--topic", &self.topic)
            .option("--partition", self.partition)
            .option("--producer-id", self.producer_id);
        Ok(Preview {
            title: format!("Abort {}?", self.describe()),
            effect: html! {
                p { "This discards the producer's records from offset " (thousands(self.first_offset)) " on, in this partition only." }
                @if self.force {
                    p.notice.warning {
                        "The coordinators cannot confirm that the transaction hangs. If it commits in its other partitions, \
                         consumers receive only a part of it."
                    }
                } @else {
                    p { "Its coordinator has ended or forgotten the transaction, so it will not time out." }
                }
            },
            command: Some(command.flag("--force", self.force).flag("--yes", true)),
            confirmation: Confirmation::Destructive("Abort"),
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let checked = self.check(context).await?;
        self.request().apply(&context.client, &checked).await?;
        Ok(Outcome::done(format!("Aborted {}.", self.describe())))
    }
}

fn ended_failure() -> Failure {
    Failure::failed("nothing was aborted: the transaction has ended since the page showed it")
}
