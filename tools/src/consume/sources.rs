//! What is read without a group. A consume that follows reads partitions that are added meanwhile too, waits for brokers that are
//! gone, and says so.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, Stream};
use quire_client::{
    Client, ConsumeError, ConsumedRecord, Consumer, Error, ErrorCode, PartitionIndex, TopicDescription,
};
use quire_command::output::{self, counted};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// Between two looks at the topic.
const LOOK_INTERVAL: Duration = Duration::from_secs(3);
/// Whoever does not answer in this time is taken for gone.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
/// A year: as long as anybody follows.
pub(super) const PATIENCE: Duration = Duration::from_secs(365 * 24 * 3600);

/// One consumer, and one more for each time that partitions were added.
pub(super) struct Sources {
    consumers: Vec<Consumer>,
    /// Which of them is asked first.
    turn: usize,
    added: mpsc::Receiver<Consumer>,
    /// Looks at the topic while there is no record.
    watch: Option<LocalBoxFuture<'static, Infallible>>,
}

impl Sources {
    /// Only what this one reads.
    pub(super) fn only(consumer: Consumer) -> Sources {
        Sources { consumers: vec![consumer], turn: 0, added: mpsc::channel(1).1, watch: None }
    }

    /// The same, with an eye on the topic.
    pub(super) fn following(consumer: Consumer, watch: Watch) -> Sources {
        let (adding, added) = mpsc::channel(1);
        let watch = watch.run(consumer.lag().len() as u32, adding).boxed_local();
        Sources { added, watch: Some(watch), ..Sources::only(consumer) }
    }

    /// Whether records that come later are read too.
    pub(super) fn follow(&self) -> bool {
        self.watch.is_some()
    }

    /// Whether everything was read that its brokers have. A partition that no broker sends may have more.
    pub(super) fn are_at_end(&self) -> bool {
        self.consumers.iter().all(|consumer| {
            let is_sent = consumer.sources().iter().all(|(_, broker)| broker.is_some());
            is_sent && consumer.lag().iter().all(|lag| lag.records == 0)
        })
    }

    /// The next record; `None` at the end. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> Option<Result<ConsumedRecord, ConsumeError>> {
        std::future::poll_fn(|context| self.poll(context)).await
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<ConsumedRecord, ConsumeError>>> {
        loop {
            let mut is_over = true;
            let count = self.consumers.len();
            for at in (self.turn..self.turn + count).map(|turn| turn % count) {
                match Pin::new(&mut self.consumers[at]).poll_next(context) {
                    Poll::Ready(Some(next)) => {
                        self.turn = (at + 1) % count;
                        return Poll::Ready(Some(next));
                    }
                    Poll::Ready(None) => {}
                    Poll::Pending => is_over = false,
                }
            }
            if let Some(watch) = &mut self.watch
                && let Poll::Ready(never) = watch.as_mut().poll(context)
            {
                match never {}
            }
            match self.added.poll_recv(context) {
                Poll::Ready(Some(consumer)) => self.consumers.push(consumer),
                _ if is_over => return Poll::Ready(None),
                _ => return Poll::Pending,
            }
        }
    }
}

/// Looks at the topic now and then.
pub(super) struct Watch {
    pub client: Client,
    pub topic: String,
    pub rack: Option<String>,
    /// Whether partitions that are added are wanted.
    pub reads_all: bool,
}

impl Watch {
    async fn run(self, mut partitions: u32, adding: mpsc::Sender<Consumer>) -> Infallible {
        let mut told = Told::default();
        loop {
            sleep(LOOK_INTERVAL).await;
            let looked =
                timeout(ANSWER_TIME_MAX, self.client.admin().describe_topic_metadata(&self.topic)).await;
            let looked = match looked {
                Ok(looked) => looked.map_err(Some),
                Err(_) => Err(None),
            };
            if let Some(text) = told.look(&self.topic, &looked) {
                output::note(&text);
            }
            let Ok(topic) = looked else { continue };
            let count = topic.partitions.len() as u32;
            if !self.reads_all || count <= partitions {
                continue;
            }
            if let Ok(consumer) = self.read(partitions..count).await {
                let added = counted((count - partitions).into(), "partition");
                output::note(&format!("{added} added to {}: read from the beginning", self.topic));
                partitions = count;
                // It is taken before anything else is looked at.
                let _ = adding.send(consumer).await;
            }
        }
    }

    async fn read(&self, partitions: std::ops::Range<u32>) -> Result<Consumer, ConsumeError> {
        let consumer = self.client.consumer().topic(&self.topic).partitions(partitions.map(PartitionIndex));
        let consumer = consumer.follow(true).retry_timeout(PATIENCE);
        match &self.rack {
            Some(rack) => consumer.rack(rack).build().await,
            None => consumer.build().await,
        }
    }
}

/// What the user knows of the brokers.
#[derive(Debug, Default, PartialEq, Eq)]
enum Told {
    #[default]
    Fine,
    /// Nobody answers.
    Gone,
    /// So many partitions have no leader.
    Leaderless(u64),
}

impl Told {
    /// What is to be told now.
    fn look(&mut self, topic: &str, looked: &Result<TopicDescription, Option<Error>>) -> Option<String> {
        let now = match looked {
            Ok(topic) => match topic.partitions.iter().filter(|partition| partition.leader.is_none()).count()
            {
                0 => Told::Fine,
                leaderless => Told::Leaderless(leaderless as u64),
            },
            // Reading ends with that by itself.
            Err(Some(error)) if error.code() == Some(ErrorCode::UnknownTopic) => return None,
            Err(_) => Told::Gone,
        };
        if now == *self {
            return None;
        }
        let text = match (&now, looked) {
            (Told::Fine, _) => "brokers answer again: reading goes on".to_owned(),
            (Told::Gone, Err(Some(error))) => format!("waiting: {error}"),
            (Told::Gone, _) => "waiting: no broker answers".to_owned(),
            (Told::Leaderless(partitions), _) => {
                format!("waiting: {} of {topic} without a leader", counted(*partitions, "partition"))
            }
        };
        *self = now;
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_waited_for_is_told_once_and_that_it_is_over() {
        let mut told = Told::default();
        let gone =
            || Err(Some(Error::Unreachable { address: "a:1".into(), why: "nothing listens there".into() }));
        let text = told.look("t", &gone()).expect("it is news");
        assert!(text.starts_with("waiting: ") && text.contains("a:1"), "{text}");
        assert_eq!(told.look("t", &gone()), None);
        assert_eq!(told.look("t", &Err(None)), None, "it is the same to the user");
        let there = crate::topic::tests::topic();
        let text = told.look("t", &Ok(there)).expect("it is news");
        assert_eq!(text, "waiting: 1 partition of t without a leader");
    }
}
