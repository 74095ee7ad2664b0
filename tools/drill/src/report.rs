//! The result of a drill, as text and as JSON.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quire_checker::checks::transfers::{Anomaly, TransferReport};
use quire_checker::checks::{CheckReport, Property};
use quire_command::output::{self, Palette, thousands};
use quire_command::time::format_elapsed;
use serde::Serialize;

use super::availability::percentile;
use super::chaos::FaultOutcome;
use super::damage::RepairTotals;
use super::slow_disk::Relief;

/// The result of a drill.
#[derive(Debug)]
pub struct Report {
    /// The flags that reproduce the drill.
    pub repro_flags: String,
    pub seed: u32,
    /// The number of brokers that the drill started.
    pub brokers: u32,
    /// How long the load lasted.
    pub duration: Duration,
    /// The result of checking the history.
    pub verdict: CheckReport,
    /// The result of checking the transfers, in a drill with transactions. `verdict` then covers only the replicas.
    pub transfers: Option<TransferReport>,
    /// How many replicas were read from disk and compared, if any.
    pub replicas_read: Option<u32>,
    /// The faults, in order.
    pub faults: Vec<FaultOutcome>,
    /// Other failures, one sentence each.
    pub failures: Vec<String>,
    /// The folder with history, logs and data, if it was kept.
    pub kept: Option<PathBuf>,
}

#[derive(Serialize)]
struct ReportJson<'a> {
    verdict: &'static str,
    #[serde(flatten)]
    totals: TotalsJson,
    replicas_read: Option<u32>,
    #[serde(flatten)]
    repairs: Option<RepairTotals>,
    #[serde(skip_serializing_if = "Option::is_none")]
    slow_disk: Option<&'a Relief>,
    violations: serde_json::Map<String, serde_json::Value>,
    unavailable_ms: UnavailableJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    lag_ms_max: Option<u64>,
    seed: u32,
    brokers: u32,
    duration_seconds: f64,
    faults: Vec<FaultJson<'a>>,
    failures: Vec<String>,
    kept: Option<&'a Path>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum TotalsJson {
    Records {
        sent: u64,
        acknowledged: u64,
        unknown: u64,
        refused: u64,
        read_back: u64,
        lost: u64,
        duplicated: u64,
        reordered: u64,
    },
    Transfers {
        committed: u64,
        aborted: u64,
        abandoned: u64,
        unknown: u64,
        unknown_committed: u64,
        balance_sum: Option<i64>,
    },
}

#[derive(Serialize)]
struct UnavailableJson {
    p50: Option<u64>,
    p99: Option<u64>,
    max: Option<u64>,
}

#[derive(Serialize)]
struct FaultJson<'a> {
    at_ms: u64,
    what: &'a str,
    unavailable_ms: u64,
    resumed: bool,
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis() as u64
}

impl Report {
    /// Returns whether every property held, writes resumed after every fault, and nothing else failed.
    pub fn is_clean(&self) -> bool {
        self.verdict.is_clean()
            && self.transfers.as_ref().is_none_or(TransferReport::is_clean)
            && self.failures.is_empty()
            && self.faults.iter().all(|fault| fault.has_resumed)
    }

    /// Returns the report for `--json`.
    pub fn json(&self) -> impl Serialize + '_ {
        let violations = self
            .violations()
            .into_iter()
            .map(|(name, count, _)| (name.replace([' ', '-'], "_"), serde_json::Value::from(count)));
        let outages = self.outages();
        let percentile = |share| percentile(&outages, share).map(millis);
        ReportJson {
            verdict: if self.is_clean() { "clean" } else { "unclean" },
            totals: self.totals_json(),
            replicas_read: self.replicas_read,
            repairs: RepairTotals::of(&self.faults),
            slow_disk: self.faults.iter().find_map(|fault| fault.relief.as_ref()),
            violations: violations.collect(),
            unavailable_ms: UnavailableJson {
                p50: percentile(0.5),
                p99: percentile(0.99),
                max: percentile(1.0),
            },
            lag_ms_max: self.transfers.is_none().then(|| millis(self.verdict.lag_max)),
            seed: self.seed,
            brokers: self.brokers,
            duration_seconds: self.duration.as_secs_f64(),
            faults: self.faults.iter().map(FaultJson::new).collect(),
            failures: self.all_failures(),
            kept: self.kept.as_deref(),
        }
    }

    /// Formats the report for a terminal.
    pub fn render(&self, palette: Palette) -> String {
        let verdict = &self.verdict;
        let word = match self.is_clean() {
            true => palette.good("clean"),
            false => palette.bad("NOT clean"),
        };
        let count = |name: &str, number: u64| match number {
            0 => format!("{name} 0"),
            _ => palette.bad(&format!("{name} {}", thousands(number))).into_owned(),
        };
        let totals = match &self.transfers {
            None => format!(
                "acknowledged {}   read back {}   {}   {}   {}",
                thousands(verdict.acknowledged),
                thousands(verdict.read_back),
                count("lost", verdict.lost_count()),
                count("duplicated", verdict.duplicated_count()),
                count("out of order", verdict.reordered_count()),
            ),
            Some(transfers) => format!(
                "committed {}   aborted {}   abandoned {}   outcome unknown {} ({} committed)   sum of balances {}\n \
                 {}   {}   {}   {}   {}",
                thousands(transfers.committed),
                thousands(transfers.aborted),
                thousands(transfers.abandoned),
                thousands(transfers.unknown),
                thousands(transfers.unknown_committed),
                transfers.balance_sum.map_or("unknown".to_owned(), |sum| sum.to_string()),
                count("torn", transfers.count(Anomaly::Torn)),
                count("aborted reads", transfers.count(Anomaly::AbortedRead)),
                count("lost", transfers.count(Anomaly::LostCommit)),
                count("duplicated", transfers.count(Anomaly::Duplicate)),
                count("still open", transfers.count(Anomaly::StillOpen)),
            ),
        };
        let mut page = format!(
            "\n{}  {word}\n {totals}{}\n",
            palette.bold("VERDICT"),
            match self.replicas_read {
                Some(_) => {
                    format!("   {}", count("replicas differ", verdict.count(Property::ReplicaDivergence)))
                }
                None => String::new(),
            },
        );
        if let Some(RepairTotals { damaged_segments, repairs, repaired_bytes }) =
            RepairTotals::of(&self.faults)
        {
            let fetched = output::bytes(repaired_bytes);
            page.push_str(&format!(
                " damaged segments {damaged_segments}   repairs {repairs}   fetched {fetched}\n"
            ));
        }
        let outages = self.outages();
        if let (Some(p50), Some(p99), Some(max)) =
            (percentile(&outages, 0.5), percentile(&outages, 0.99), outages.last())
        {
            let show = [p50, p99, *max].map(format_elapsed);
            page.push_str(&format!(" unavailable  p50 {}   p99 {}   max {}\n", show[0], show[1], show[2]));
        }
        if verdict.unknown + verdict.refused > 0 {
            let (unknown, refused) = (thousands(verdict.unknown), thousands(verdict.refused));
            page.push_str(&format!(" not acknowledged  outcome unknown {unknown}   refused {refused}\n"));
        }
        for (name, number, examples) in self.violations().into_iter().filter(|(_, number, _)| *number > 0) {
            page.push_str(&format!(" {}\n", count(name, number)));
            examples.iter().for_each(|example| page.push_str(&format!("   {example}\n")));
        }
        for fault in self.faults.iter().filter(|fault| !fault.has_resumed) {
            page.push_str(&format!(
                " {}\n",
                palette.bad(&format!("writes did not resume after: {}", fault.what))
            ));
        }
        self.all_failures().iter().for_each(|failure| page.push_str(&format!(" {}\n", palette.bad(failure))));
        if let Some(kept) = &self.kept {
            page.push_str(&format!("Kept, with history, logs and data:  {}\n", kept.display()));
        }
        page.push_str(&format!("Again, the same schedule:  quire drill {}\n", self.repro_flags));
        page
    }

    fn totals_json(&self) -> TotalsJson {
        let verdict = &self.verdict;
        match &self.transfers {
            Some(transfers) => TotalsJson::Transfers {
                committed: transfers.committed,
                aborted: transfers.aborted,
                abandoned: transfers.abandoned,
                unknown: transfers.unknown,
                unknown_committed: transfers.unknown_committed,
                balance_sum: transfers.balance_sum,
            },
            None => TotalsJson::Records {
                sent: verdict.sent,
                acknowledged: verdict.acknowledged,
                unknown: verdict.unknown,
                refused: verdict.refused,
                read_back: verdict.read_back,
                lost: verdict.lost_count(),
                duplicated: verdict.duplicated_count(),
                reordered: verdict.reordered_count(),
            },
        }
    }

    /// Returns the name, count and examples of each property that applies to the drill's load.
    fn violations(&self) -> Vec<(&'static str, u64, &[String])> {
        let of_records = |property: Property| {
            (property.name(), self.verdict.count(property), self.verdict.examples(property))
        };
        let Some(transfers) = &self.transfers else {
            return Property::OF_PLAIN_RECORDS.map(of_records).into();
        };
        let of_transfers =
            |anomaly: Anomaly| (anomaly.name(), transfers.count(anomaly), transfers.examples(anomaly));
        Anomaly::ALL.map(of_transfers).into_iter().chain([of_records(Property::ReplicaDivergence)]).collect()
    }

    fn all_failures(&self) -> Vec<String> {
        let shortfalls = self.transfers.iter().flat_map(|transfers| &transfers.shortfalls);
        let shortfalls = shortfalls.map(|why| format!("the drill proves too little: {why}"));
        self.failures.iter().cloned().chain(shortfalls).collect()
    }

    fn outages(&self) -> Vec<Duration> {
        let mut outages: Vec<Duration> = self.faults.iter().map(|fault| fault.unavailable).collect();
        outages.sort_unstable();
        outages
    }
}

impl FaultJson<'_> {
    fn new(fault: &FaultOutcome) -> FaultJson<'_> {
        FaultJson {
            at_ms: millis(fault.at),
            what: &fault.what,
            unavailable_ms: millis(fault.unavailable),
            resumed: fault.has_resumed,
        }
    }
}

#[cfg(test)]
mod tests {
    use quire_checker::checks::check;
    use quire_checker::checks::transfers::check_transfers;
    use quire_checker::history::Operation;

    use super::*;
    use crate::damage::Repair;

    fn test_report(lines: &str) -> Report {
        let history: Vec<Operation> = lines.lines().map(|line| line.parse().expect("a history")).collect();
        let fault = FaultOutcome {
            at: Duration::from_secs(10),
            what: "kill -9 broker 1 (leader of 3)".to_owned(),
            unavailable: Duration::from_millis(710),
            has_resumed: true,
            repairs: Vec::new(),
            relief: None,
        };
        Report {
            repro_flags: "--kill-leader --seed 0x5eed1f2a".to_owned(),
            seed: 0x5eed_1f2a,
            brokers: 3,
            duration: Duration::from_secs(45),
            verdict: check(&history),
            transfers: lines.contains(" transfer ").then(|| check_transfers(&history)),
            replicas_read: Some(24),
            faults: vec![fault],
            failures: Vec::new(),
            kept: None,
        }
    }

    const SEND_HISTORY: &str = "0 0 1 invoke send 00000000000000000000000000000007-0 1:1\n\
                        1 9 1 ok send 00000000000000000000000000000007-0 1:1 at 0\n";
    const READ_HISTORY: &str = "2 9 200 ok poll final 00000000000000000000000000000007-0 0=1:1\n";

    #[test]
    fn clean_report_shows_totals_and_repro_command() {
        let report = test_report(&format!("{SEND_HISTORY}{READ_HISTORY}"));
        assert_eq!(
            report.render(Palette::PLAIN),
            "\nVERDICT  clean\n acknowledged 1   read back 1   lost 0   duplicated 0   out of order 0   \
             replicas differ 0\n \
             unavailable  p50 0.71 s   p99 0.71 s   max 0.71 s\n\
             Again, the same schedule:  quire drill --kill-leader --seed 0x5eed1f2a\n"
        );
        let json = serde_json::to_value(report.json()).expect("it is JSON");
        assert_eq!((&json["verdict"], &json["lost"]), (&"clean".into(), &0.into()));
        assert_eq!(json["unavailable_ms"]["p99"], 710);
        assert_eq!(json["seed"], 0x5eed_1f2a_u32);
    }

    #[test]
    fn repairs_are_summed() {
        let mut report = test_report(&format!("{SEND_HISTORY}{READ_HISTORY}"));
        let json = |report: &Report| serde_json::to_value(report.json()).expect("it is JSON");
        assert_eq!(json(&report).get("repairs"), None);
        let repair = |count| Repair { what: String::new(), took: Duration::ZERO, count, bytes: 1024 };
        report.faults[0].repairs = vec![repair(1), repair(2)];
        let page = report.render(Palette::PLAIN);
        assert!(page.contains("\n damaged segments 2   repairs 3   fetched 2.0 KiB\n"), "{page}");
        assert_eq!(json(&report)["repaired_bytes"], 2048);
    }

    #[test]
    fn torn_transfer_and_too_little_load_are_listed() {
        let report = test_report(
            "0 0 1 invoke transfer begin 1:0 5/-40 6/40\n\
             1 1 1 invoke transfer commit 1:0\n\
             2 2 1 ok transfer end 1:0 committed\n\
             3 3 200 ok transfer read final 5 0=1:0/5/-40\n\
             4 4 200 ok transfer finished final\n",
        );
        let page = report.render(Palette::PLAIN);
        for line in [
            "VERDICT  NOT clean",
            " committed 1   aborted 0   abandoned 0   outcome unknown 0 (0 committed)   sum of balances -40",
            " torn 1   aborted reads 0   lost 0   duplicated 0   still open 0   replicas differ 0",
            "   reader 200 received 1 of the 2 entries of transfer 1:0 (committed)",
            " the drill proves too little: fewer than 10 transfers were committed",
        ] {
            assert!(page.lines().any(|found| found == line), "{line}: {page}");
        }
        let json = serde_json::to_value(report.json()).expect("it is JSON");
        assert_eq!((&json["verdict"], &json["committed"]), (&"unclean".into(), &1.into()));
        assert_eq!((&json["balance_sum"], &json["violations"]["torn_transfers"]), (&(-40).into(), &1.into()));
        assert_eq!(
            json["failures"][0],
            "the drill proves too little: fewer than 10 transfers were committed"
        );
    }

    #[test]
    fn lost_record_is_listed() {
        let report = test_report(SEND_HISTORY);
        assert!(!report.is_clean());
        let page = report.render(Palette::PLAIN);
        assert!(page.contains("VERDICT  NOT clean") && page.contains("lost 1"), "{page}");
        assert!(page.contains("offset 0: 1:1 was acknowledged; read up to 0"), "{page}");
        let json = serde_json::to_value(report.json()).expect("it is JSON");
        assert_eq!((&json["lost"], &json["violations"]["unseen"]), (&1.into(), &1.into()));
    }
}
