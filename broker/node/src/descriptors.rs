//! The file descriptor limit. Each active log and each TCP connection needs a descriptor, and most systems
//! set the soft limit far below the hard one. Kafka's listeners may take half of the limit, and native clients
//! a sixteenth. The rest is reserved for logs.

use quire_protocol::limits;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The soft limit where the hard one is unlimited, as on macOS: its `OPEN_MAX`. A higher one may be refused, or accepted and not honored.
const OPEN_MAX: u64 = 10_240;

/// Raises the soft limit of open files to the hard one, and warns if it is still low.
pub fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    // `None` means unlimited.
    let Some(mut soft) = limit.current else { return };
    let hard = highest_soft_limit(limit);
    if soft < hard {
        let raised = Rlimit { current: Some(hard), ..limit };
        match setrlimit(Resource::Nofile, raised) {
            Ok(()) => soft = hard,
            Err(error) => tracing::warn!(%error, soft, hard, "cannot raise the limit of open files"),
        }
    }
    if soft < limits::DESCRIPTORS_MIN {
        tracing::warn!(
            limit = soft,
            wanted = limits::DESCRIPTORS_MIN,
            "the limit of open files is low: raise it with 'ulimit -Hn' or systemd's LimitNOFILE, or many partitions in use fail"
        );
    }
}

/// Returns the highest soft limit to request.
fn highest_soft_limit(limit: Rlimit) -> u64 {
    limit.maximum.unwrap_or(OPEN_MAX)
}

/// Returns how many connections each Kafka listener may hold. Logs it if that is less than `configured`.
pub fn connections_max(configured: usize, listeners: usize) -> usize {
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
    let possible = limit.map_or(usize::MAX, |limit| listener_share(limit, listeners));
    if possible < configured {
        tracing::info!(
            limit,
            possible,
            configured,
            "the limit of open files allows fewer connections than kafka.connections_max: Kafka's listeners may use half of it"
        );
    }
    possible.min(configured)
}

/// Returns how many TCP sockets native clients may hold. Their share is small, because further clients can use QUIC.
pub fn native_sockets_max() -> usize {
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
    limit.map_or(usize::MAX, |limit| limit / 16)
}

/// Returns how many logs may have a file open before idle ones close theirs. The rest of the logs' share is for readers, busy logs,
/// and other brokers in the same process.
pub fn open_logs_max() -> usize {
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
    limit.map_or(usize::MAX, |limit| limit / 8)
}

/// Returns how many descriptors the logs may keep open for their readers.
pub fn open_segments_max() -> usize {
    open_logs_max().div_ceil(2).max(1)
}

fn listener_share(limit: usize, listeners: usize) -> usize {
    let each = (limit / 2).saturating_sub(limits::ADMIN_CONNECTIONS_MAX) / listeners;
    each.saturating_sub(limits::CONNECTIONS_SPARE).max(limits::CONNECTIONS_SPARE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_listeners_together_leave_half_of_the_descriptors() {
        let shares = [listener_share(4096, 1), listener_share(4096, 2), listener_share(100, 1)];
        assert_eq!(shares, [1952, 960, 32]);
    }

    #[test]
    fn soft_limit_is_raised_to_the_hard_limit() {
        let before = getrlimit(Resource::Nofile);
        let lowered = Rlimit { current: before.current.map(|soft| soft.min(512)), ..before };
        setrlimit(Resource::Nofile, lowered).expect("it may be lowered");
        raise_limit();
        let after = getrlimit(Resource::Nofile);
        assert_eq!(after.current, Some(highest_soft_limit(before)));
    }

    #[test]
    fn an_unlimited_hard_limit_raises_the_soft_one_too() {
        assert_eq!(highest_soft_limit(Rlimit { current: Some(256), maximum: None }), OPEN_MAX);
        assert_eq!(highest_soft_limit(Rlimit { current: Some(256), maximum: Some(1024) }), 1024);
    }
}
