//! Checks disk space, segment counts, certificate expiry, quorum and slowness.

use std::time::Duration;

use quire_base::tasks::blocking;
use quire_engine::controller::Image;
use quire_engine::controller::brokers::usage::DiskSpace;
use quire_host::clock::Clock;
use quire_node::findings::{Finding, Reporter, RoundedDuration};
use quire_node::health_checks::Check;
use quire_node::process;
use quire_node::tls::expiry::{CertificateRole, Expiries};
use quire_protocol::{BrokerId, Timestamp, command, limits, sentence};
use quire_shard::WriteBlocker;

use super::addresses;
use super::context::Context;
use super::holes::hole_findings;
use super::timestamps::refusal_finding;

/// The maximum number of users that one health warning names.
const REPORTED_USERS_MAX: usize = 5;

/// Returns the space on the data directory's file system.
pub async fn disk_space(context: &Context) -> Option<DiskSpace> {
    let dir = context.settings.broker.data_dir.clone();
    blocking(move || process::disk_space(&dir)).await
}

/// Updates this broker's findings. The controller also reports for the whole cluster.
pub fn update_findings(context: &Context, disk: Option<DiskSpace>) {
    let broker = context.identity.broker;
    let image = context.metadata.image();
    let now = context.clock.now().wall;
    let expiries = context.features.certificates.expiries();
    let longest =
        context.partitions.open_handles().iter().map(|it| (it.reader().segment_count(), it.id())).max();
    let is_full = context.partitions.health().write_blocker() == Some(WriteBlocker::DiskFull);
    let mut findings = vec![
        context.cluster.quorum_finding(),
        context.cluster.slowness_finding(),
        refusal_finding(context),
        disk.and_then(|disk| disk_finding(broker, disk)),
        is_full.then(|| full_disk_finding(broker)),
        longest.and_then(|(segments, id)| segments_finding(&image.partition_name(id), segments)),
    ];
    findings.extend(certificate_findings(broker, &expiries, now).map(Some));
    findings.extend(hole_findings(broker, &image, &context.partitions.holes()).into_iter().map(Some));
    if context.cluster.is_controller() {
        findings.push(expiries.find_overdue(CertificateRole::Authority, now).map(|authority| Finding {
            summary: "the cluster's certificate authority must be rotated".to_owned(),
            detail: sentence!(
                "it {}; see '{}'",
                describe_expiry(now, authority.expires_at),
                command!("cluster authority show")
            ),
            check: Check::AuthorityExpiring,
        }));
        findings.push(users_finding(now, user_expiries(&image)));
        findings.extend(addresses::findings(&image));
    }
    context.cluster.findings.report(Reporter::Resources, findings.into_iter().flatten().collect());
}

/// Returns when each user's certificate expires. Omits users with a password, because they may never use their certificate.
pub fn user_expiries(image: &Image) -> Vec<(Timestamp, &str)> {
    let users = image.logins().users().filter(|user| user.password.is_none());
    users.filter_map(|user| Some((user.expires_at?, &*user.name))).collect()
}

fn disk_finding(broker: BrokerId, disk: DiskSpace) -> Option<Finding> {
    (disk.spare_bytes() == 0).then(|| Finding {
        summary: format!("the disk of broker {broker} is more than 90% full"),
        detail: sentence!(
            "{} MB are free; lower retention, or add space or a broker",
            disk.free_bytes / 1_000_000
        ),
        check: Check::DiskFilling,
    })
}

/// The advice names no topic, because only the operator knows which records may go. This is only a warning, because a broker that
/// cannot write fails the status already.
fn full_disk_finding(broker: BrokerId) -> Finding {
    Finding {
        summary: format!("the disk of broker {broker} is full"),
        detail: sentence!(
            "writes resume by themselves once there is room; stop the producer or program that fills it; then enlarge the disk, \
             delete other programs' files, or add a broker and run '{}'; or find a large topic with '{}', and give up its \
             records: '{}', '{}' (repeat it once) or, if those free too little, '{}'",
            command!("cluster rebalance --execute"),
            command!("topic list"),
            command!("topic alter TOPIC --config retention.ms=MS"),
            command!("topic trim TOPIC --before end"),
            command!("topic delete TOPIC --purge --if-exists")
        ),
        check: Check::DiskFull,
    }
}

fn segments_finding(partition: &str, segments: usize) -> Option<Finding> {
    (segments >= limits::SEGMENTS_MAX / 4 * 3).then(|| Finding {
        summary: format!("{partition} is running out of segments"),
        detail: sentence!(
            "it has {segments} and takes no records at {}; old segments are merged while the disk has 1.1 \
             GB free, up to 1 GiB each; trim the topic, lower its retention, or raise its segment.bytes",
            limits::SEGMENTS_MAX
        ),
        check: Check::SegmentsRunningOut,
    })
}

/// Omits the cluster's authority, which only the controller reports.
fn certificate_findings(
    broker: BrokerId,
    expiries: &Expiries,
    now: Timestamp,
) -> impl Iterator<Item = Finding> {
    CertificateRole::ALL.into_iter().filter_map(move |role| {
        let overdue = expiries.find_overdue(role, now)?;
        let (subject, when) = (&overdue.subject, describe_expiry(now, overdue.expires_at));
        let (what, detail) = match role {
            CertificateRole::Broker => {
                ("the certificate", sentence!("it {when}; replace tls.certificate if that is set, or else see the broker's log"))
            }
            CertificateRole::Issuer => (
                "an issuer in the certificate chain",
                sentence!("\"{subject}\" {when}, and clients refuse an expired chain; replace tls.certificate with a current chain"),
            ),
            CertificateRole::ClientAuthority => (
                "a client authority",
                sentence!("\"{subject}\" {when}; replace it in tls.client_authorities, or remove it if no client uses it"),
            ),
            CertificateRole::Authority => return None,
        };
        Some(Finding { summary: format!("{what} of broker {broker} was not renewed"), detail, check: Check::CertificateNotRenewed })
    })
}

/// Only a warning, because a user that has not renewed may no longer be in use.
fn users_finding(now: Timestamp, mut users: Vec<(Timestamp, &str)>) -> Option<Finding> {
    users.sort_unstable_by_key(|(end, name)| (*end <= now, *end, *name));
    let due: Vec<_> = users
        .iter()
        .filter(|(end, _)| end.0.saturating_sub(now.0) <= limits::CERTIFICATE_WARNING_TIME.as_millis() as i64)
        .map(|(end, name)| format!("{name} {}", describe_expiry(now, *end)))
        .collect();
    let (named, others) = due.split_at(due.len().min(REPORTED_USERS_MAX));
    let more = if others.is_empty() { String::new() } else { format!(", and {} more", others.len()) };
    (!due.is_empty()).then(|| Finding {
        summary: "certificates of users need renewal".to_owned(),
        detail: sentence!("{}{more}; see '{}'", named.join(", "), command!("user list")),
        check: Check::UsersExpiring,
    })
}

fn describe_expiry(now: Timestamp, end: Timestamp) -> String {
    match u64::try_from(end.0.saturating_sub(now.0)).map(Duration::from_millis) {
        Ok(left) => format!("expires in {}", RoundedDuration(left)),
        Err(_) => "has expired".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_reported_well_before_they_are_reached() {
        let is_reported =
            |free_bytes| disk_finding(BrokerId(1), DiskSpace { size_bytes: 100, free_bytes }).is_some();
        assert_eq!([11, 9].map(is_reported), [false, true]);
        assert_eq!(segments_finding("orders-0", 49_151), None);
        let finding = segments_finding("orders-0", 49_152).expect("three quarters");
        assert!(finding.check.severity().needs_action());
        assert!(finding.detail.starts_with("it has 49152 and takes no records at 65536"));
    }

    #[test]
    fn user_certificates_are_reported_thirty_days_before_expiry() {
        let day = |number: i64| Timestamp(number * 24 * 3_600_000);
        let users = vec![(day(131), "later"), (day(130), "billing"), (day(99), "old"), (day(103), "audit")];
        assert_eq!(users_finding(day(0), users.clone()), None);
        assert_eq!(
            users_finding(day(100), users).expect("three are due").detail,
            "audit expires in 3 days, billing expires in 30 days, old has expired; see 'quire user list'"
        );
    }
}
