//! The counts of a stop under load, and the verdict on them.

use std::collections::HashSet;
use std::time::Duration;

use maud::{Output, ToHtml, html};
use quire_client::{BrokerId, Offset, PartitionIndex};
use quire_command::advice;
use quire_command::failure::Failure;
use quire_command::output::{counted, thousands};
use quire_command::time;

use crate::view::{self, Tone};

const COLUMNS: [(&str, &str); 4] =
    [("Partition", "number"), ("Acknowledged", "number"), ("First leader", ""), ("Leader now", "wide")];

/// A record's number and its position in the topic.
pub type NumberedRecord = (u64, PartitionIndex, Offset);

/// The records written so far, and the leader of each partition.
#[derive(Default)]
pub struct Tally {
    pub sent: u64,
    pub acknowledged: Vec<NumberedRecord>,
    pub longest_wait: Duration,
    pub first_leaders: Vec<Option<BrokerId>>,
    /// Empty while the leaders are unknown.
    pub leaders: Vec<Option<BrokerId>>,
    /// The acknowledged records that were read back. `None` until the topic was read.
    pub found: Option<u64>,
}

impl Tally {
    /// Checks that each acknowledged record is at the offset that its acknowledgement named, and that no record was stored twice.
    pub fn verify(&mut self, read: &[NumberedRecord]) -> Result<String, Failure> {
        let (stored, numbers): (HashSet<_>, HashSet<_>) =
            read.iter().map(|record| (*record, record.0)).unzip();
        let acknowledged = self.acknowledged.len() as u64;
        let found = self.acknowledged.iter().filter(|record| stored.contains(*record)).count() as u64;
        self.found = Some(found);
        match (acknowledged - found, (read.len() - numbers.len()) as u64) {
            _ if acknowledged == 0 => {
                Err(Failure::failed("the test proves nothing: no record was acknowledged")
                    .hint(format!("check the cluster: {}", advice!("cluster status"))))
            }
            (0, 0) => {
                Ok("Nothing was lost: every acknowledged record was read back once, at its offset."
                    .to_owned())
            }
            (lost, duplicated) => Err(Failure::failed(format!(
                "{} lost, {} duplicated",
                counted(lost, "record"),
                thousands(duplicated)
            ))
            .hint("report this as a bug, with the output of 'quire dev'")),
        }
    }
}

impl ToHtml for Tally {
    fn append_html_to(&self, output: &mut Output) {
        let acknowledged = self.acknowledged.len() as u64;
        let once_read = |count: Option<u64>| count.map_or("–".to_owned(), thousands);
        let name = |leader: Option<BrokerId>| leader.map_or("none".to_owned(), |id| format!("broker {id}"));
        let rows = html! {
            @for (index, first) in self.first_leaders.iter().enumerate() {
                tr {
                    td.number { (index) }
                    td.number { (thousands(self.acknowledged.iter().filter(|record| record.1.0 as usize == index).count() as u64)) }
                    td { (name(*first)) }
                    td.wide { @match self.leaders.get(index) {
                        Some(now) => { (name(*now)) @if now != first { " " (view::badge(Tone::Neutral, "moved")) } }
                        None => "unknown",
                    } }
                }
            }
        };
        output.push(html! {
            dl.stats {
                (view::stat("Sent", thousands(self.sent)))
                (view::stat("Acknowledged", thousands(acknowledged)))
                (view::stat("Read back", once_read(self.found)))
                (view::stat("Lost", once_read(self.found.map(|found| acknowledged - found))))
                (view::stat("Longest wait", time::format_elapsed(self.longest_wait)))
            }
            (view::panel("Leaders", view::table("Leaders", &COLUMNS, rows)))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Verifies records of one partition, each a number and an offset.
    fn verdict(acknowledged: &[(u64, u64)], read: &[(u64, u64)]) -> Result<String, String> {
        let records = |all: &[(u64, u64)]| {
            Vec::from_iter(all.iter().map(|(number, offset)| (*number, PartitionIndex(0), Offset(*offset))))
        };
        let mut tally = Tally { acknowledged: records(acknowledged), ..Tally::default() };
        tally.verify(&records(read)).map_err(|failure| failure.to_string())
    }

    #[test]
    fn a_record_without_an_acknowledgement_may_be_stored() {
        assert!(verdict(&[(0, 0)], &[(0, 0), (1, 1)]).is_ok());
    }

    #[test]
    fn missing_displaced_and_repeated_records_fail_the_test() {
        for (outcome, expected) in [
            (verdict(&[(0, 0), (1, 1)], &[(0, 0)]), "1 record lost, 0 duplicated"),
            (verdict(&[(0, 0), (1, 1)], &[(0, 0), (2, 1), (1, 2)]), "1 record lost, 0 duplicated"),
            (verdict(&[(0, 0)], &[(0, 0), (0, 1)]), "0 records lost, 1 duplicated"),
            (verdict(&[], &[]), "proves nothing"),
        ] {
            assert!(outcome.as_ref().is_err_and(|text| text.contains(expected)), "{outcome:?}");
        }
    }
}
