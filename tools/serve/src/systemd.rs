//! Reports a broker's state to systemd (`Type=notify`, `WatchdogSec=`). Without systemd, the reports go nowhere.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use quire_node::progress::{StartPhase, StartProgress};
use sd_notify::NotifyState;
use tokio::time::{Instant, sleep};

const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const EXTENSION_MICROS: u32 = 30_000_000;
/// How long `systemctl start` waits for other brokers. With a quorum, a broker registers sooner.
const OTHERS_WAIT_MAX: Duration = Duration::from_secs(10);
/// Several notifications fall into one period of the watchdog, so that a late one does not end the broker.
const NOTIFICATIONS_PER_PERIOD: u32 = 4;

/// Reports a slow start and extends systemd's timeout, because a restart does not speed up recovery.
///
/// A broker that keeps waiting for other brokers counts as started, because the operator may start them only after this one.
pub(crate) async fn report_start(progress: &StartProgress) -> Infallible {
    let mut working_at = Instant::now();
    loop {
        sleep(REPORT_INTERVAL).await;
        let phase = progress.phase();
        if !matches!(phase, StartPhase::Joining | StartPhase::Registering) {
            working_at = Instant::now();
        }

        let status = phase.to_string();
        if working_at.elapsed() < OTHERS_WAIT_MAX {
            notify(&[NotifyState::Status(&status), NotifyState::ExtendTimeoutUsec(EXTENSION_MICROS)]);
        } else {
            report_ready(phase);
        }
    }
}

/// Ends `systemctl start`. A further report only changes the status text.
pub(crate) fn report_ready(phase: StartPhase) {
    notify(&[NotifyState::Ready, NotifyState::Status(&phase.to_string())]);
}

pub(crate) fn report_stopping() {
    notify(&[NotifyState::Stopping]);
}

/// Notifies systemd's watchdog while no thread has stalled. The task runs on the network threads, so their stall also silences it.
pub(crate) fn spawn_watchdog_notifier(progress: StartProgress) {
    let Some(period) = sd_notify::watchdog_enabled() else { return };
    let notify_watchdog = || notify(&[NotifyState::Watchdog]);
    tokio::spawn(notify_unless_stalled(period, move || progress.find_stall(), notify_watchdog));
}

async fn notify_unless_stalled(
    period: Duration,
    find_stall: impl Fn() -> Option<String>,
    notify_watchdog: impl Fn(),
) {
    loop {
        match find_stall() {
            None => notify_watchdog(),
            Some(stall) => tracing::error!("{stall}, so systemd's watchdog will end the broker"),
        }
        sleep(period / NOTIFICATIONS_PER_PERIOD).await;
    }
}

/// A failure is only logged.
fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = send(states) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}

/// `sd_notify` treats every address as a path. One that starts with `@` is in Linux's abstract namespace.
fn send(states: &[NotifyState<'_>]) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET")
        && let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@")
    {
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::net::{SocketAddr, UnixDatagram};

        let message = String::from_iter(states.iter().map(|state| format!("{state}\n")));
        let address = SocketAddr::from_abstract_name(name)?;
        return UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(drop);
    }
    sd_notify::notify(states)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_watchdog_is_notified_only_while_no_thread_is_stalled() {
        let (started, notified_at) = (Instant::now(), RefCell::new(Vec::new()));
        let now = || started.elapsed().as_secs();
        let find_stall = || (20..70).contains(&now()).then(|| "a thread has stalled".to_owned());
        let notifying = notify_unless_stalled(Duration::from_secs(60), find_stall, || {
            notified_at.borrow_mut().push(now())
        });

        timeout(Duration::from_secs(100), notifying).await.expect_err("it never ends");
        assert_eq!(notified_at.into_inner(), [0, 15, 75, 90]);
    }
}
