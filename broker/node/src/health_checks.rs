//! The table of all checks that report to operators.
//!
//! A check's name is stable: it is a label of the metric `quire_findings`, a field of the status, and an entry of `docs/monitoring.md`.

/// What a finding means for the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// A fact that may be intended. The status lists it, and the log does not.
    Info,
    /// A condition that harms no client yet.
    Warning,
    /// A condition that harms the cluster unless an operator acts.
    Error,
    /// Records may have been lost or skipped. The finding is stored until an operator dismisses it.
    Event,
}

macro_rules! checks {
    ($($check:ident $name:literal $severity:ident,)*) => {
        /// The kind of a finding.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Check {
            $($check,)*
        }

        impl Check {
            pub const ALL: &[Check] = &[$(Check::$check,)*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Check::$check => $name,)*
                }
            }

            pub fn severity(self) -> Severity {
                match self {
                    $(Check::$check => Severity::$severity,)*
                }
            }
        }
    };
}

checks! {
    NoQuorum "no-quorum" Error,
    BrokerDown "broker-down" Error,
    BrokerUnreachable "broker-unreachable" Error,
    BrokerSlow "broker-slow" Error,
    CannotWrite "cannot-write" Error,
    ClockWrong "clock-wrong" Error,
    LinkBroken "link-broken" Error,
    PeerNameUnresolved "peer-name-unresolved" Error,
    DuplicateAddress "duplicate-address" Error,
    KafkaListenerMissing "kafka-listener-missing" Error,
    PartitionsOffline "partitions-offline" Error,
    PartitionsBelowMinimum "partitions-below-minimum" Error,
    ReplicasSuspect "replicas-suspect" Error,
    RecordsDamaged "records-damaged" Error,
    LogUnreadable "log-unreadable" Error,
    ReplicasStalled "replicas-stalled" Error,
    JournalLost "journal-lost" Error,
    SegmentsRunningOut "segments-running-out" Error,
    RebuildBlocked "rebuild-blocked" Error,
    RebuildStalled "rebuild-stalled" Error,
    CertificateNotRenewed "certificate-not-renewed" Error,
    AuthorityExpiring "authority-expiring" Error,
    TransactionHanging "transaction-hanging" Error,
    PartitionersDisagree "partitioners-disagree" Error,
    DeadLettersFailing "dead-letters-failing" Error,
    MirrorFailing "mirror-failing" Error,
    ArchiveStalled "archive-stalled" Error,
    ArchiveDamaged "archive-damaged" Error,
    ArchiveObjectUnreadable "archive-object-unreadable" Error,
    ArchiveShared "archive-shared" Error,
    ArchiveReadOnly "archive-read-only" Error,
    ArchiveNewer "archive-newer" Error,
    RestorePointStalled "restore-point-stalled" Error,

    PowerLossOrCopy "power-loss-or-copy" Event,
    RecordsDropped "records-dropped" Event,
    UncleanElection "unclean-election" Event,
    TransactionsCopied "transactions-copied" Event,
    RecordsSkipped "records-skipped" Event,
    GroupLostRecords "group-lost-records" Event,
    ArchiveChanged "archive-changed" Event,

    DiskFilling "disk-filling" Warning,
    DiskFull "disk-full" Warning,
    ReserveMissing "reserve-missing" Warning,
    RoundTripsSlow "round-trips-slow" Warning,
    BrokerAbsent "broker-absent" Warning,
    UsersExpiring "users-expiring" Warning,
    TimestampsRefused "timestamps-refused" Warning,
    DeadLettersUnchecked "dead-letters-unchecked" Warning,
    DeadLettersWithoutCopies "dead-letters-without-copies" Warning,
    MirrorLagging "mirror-lagging" Warning,
    ArchiveLagging "archive-lagging" Warning,
    ArchiveClaimed "archive-claimed" Warning,
    RestorePointLate "restore-point-late" Warning,
    TracesFailing "traces-failing" Warning,

    SingleReplica "single-replica" Info,
    BrokerOutOfService "broker-out-of-service" Info,
}

impl Check {
    /// Whether the status has a field for this condition. Clients describe it from that field, and would print a finding twice.
    pub fn has_status_field(self) -> bool {
        matches!(self, Check::BrokerDown | Check::PartitionsOffline)
    }

    /// Whether the texts that a periodic check writes name partitions, which not every reader of the status may describe.
    pub fn names_partitions(self) -> bool {
        matches!(
            self,
            Check::RecordsDamaged
                | Check::LogUnreadable
                | Check::ReplicasStalled
                | Check::SegmentsRunningOut
                | Check::RebuildStalled
        )
    }
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Severity::Info => "info",
            Severity::Warning => "warning",
            Severity::Error => "error",
            Severity::Event => "event",
        }
    }

    /// Whether a finding makes `quire cluster status` fail.
    pub fn needs_action(self) -> bool {
        matches!(self, Severity::Error | Severity::Event)
    }
}

#[cfg(test)]
mod tests {
    use quire_engine::controller::image::events::UNCLEAN_ELECTION_CHECK;

    use super::*;

    #[test]
    fn the_event_that_the_controller_stores_has_a_check() {
        assert_eq!(Check::UncleanElection.name(), UNCLEAN_ELECTION_CHECK);
    }
}
