//! The second table of `quire cluster status`: brokers' quorum role, version, disk, clock and certificate.

use quire_client::{BrokerDetails, ClusterReport, Finding, Severity};
use quire_command::cluster::brokers::{broker_details, finding_detail, quorum_role};
use quire_command::output::{self, Align, Palette, Table, counted};
use quire_command::time;
use quire_protocol::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};

#[derive(Serialize)]
pub(super) struct DetailsJson<'a> {
    version: &'a str,
    disk_size_bytes: u64,
    disk_free_bytes: u64,
    clock_offset_ms: i64,
    certificate_expires_at: i64,
    authority_expires_at: i64,
}

pub(super) fn format_details(report: &ClusterReport, palette: Palette) -> String {
    let mut table = Table::new(&[
        ("BROKER", Align::Right),
        ("QUORUM", Align::Left),
        ("VERSION", Align::Left),
        ("DISK", Align::Right),
        ("FREE", Align::Right),
        ("CLOCK", Align::Right),
        ("CERTIFICATE", Align::Right),
        ("AUTHORITY", Align::Right),
    ]);
    for broker in report.status.brokers.iter().map(|status| status.broker.id) {
        let mut row = vec![broker.to_string(), quorum_role(&report.status, broker).to_owned()];
        row.extend(broker_details(report, broker).map_or_else(|| ["-"; 6].map(str::to_owned), detail_cells));
        table.row(row);
    }
    let mut page = table.render(palette);
    for finding in &report.findings {
        let line = format!("{}: {}", finding.summary, finding_detail(finding));
        page.push_str(&match finding.severity {
            Severity::Info => format!(" {line}\n"),
            _ => format!(" {}\n", palette.warning(&format!("! {line}"))),
        });
    }
    page
}

fn detail_cells(details: &BrokerDetails) -> [String; 6] {
    [
        details.version.clone(),
        output::bytes(details.disk_size_bytes),
        output::bytes(details.disk_free_bytes),
        format!("{:+.1} s", (details.clock_offset_ms / 100) as f64 / 10.0),
        days_left(details.certificate_expires_at),
        days_left(details.authority_expires_at),
    ]
}

fn days_left(end: Timestamp) -> String {
    let left_ms = u64::try_from(end.0.saturating_sub(time::now().0));
    left_ms.map_or_else(|_| "expired".to_owned(), |left_ms| counted(left_ms / 86_400_000, "day"))
}

impl<'a> From<&'a BrokerDetails> for DetailsJson<'a> {
    fn from(details: &'a BrokerDetails) -> DetailsJson<'a> {
        DetailsJson {
            version: &details.version,
            disk_size_bytes: details.disk_size_bytes,
            disk_free_bytes: details.disk_free_bytes,
            clock_offset_ms: details.clock_offset_ms,
            certificate_expires_at: details.certificate_expires_at.0,
            authority_expires_at: details.authority_expires_at.0,
        }
    }
}

pub(super) fn finding_json(finding: &Finding) -> Value {
    json!({
        "reported_by": finding.reported_by.0,
        "summary": finding.summary,
        "detail": finding_detail(finding),
        "needs_action": finding.needs_action,
        "check": finding.check,
        "severity": finding.severity.name(),
        "event": finding.event_number,
    })
}
