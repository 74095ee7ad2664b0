//! Logs warnings during a long wait, so that the client does not seem to hang.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quire_protocol::sync::lock;

use crate::error::Error;

/// The delay before the first warning, and between warnings.
pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct LastError(Mutex<Option<Error>>);

impl LastError {
    pub(crate) fn set(&self, error: &Error) {
        *lock(&self.0) = Some(error.clone());
    }

    pub(crate) fn clear(&self) {
        *lock(&self.0) = None;
    }

    pub(crate) fn latest(&self) -> Option<Error> {
        lock(&self.0).clone()
    }

    fn describe(&self) -> String {
        match &*lock(&self.0) {
            Some(error) => format!("{error}. {}", error.advice()),
            None => "no answer yet".to_owned(),
        }
    }
}

/// Consecutive failures, which cause one warning if they last.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    since: Option<Instant>,
    has_warned: bool,
}

impl Outage {
    /// Returns whether the warning is due.
    pub(crate) fn on_failure(&mut self, now: Instant) -> bool {
        now >= *self.since.get_or_insert(now) + WARNING_INTERVAL
            && !std::mem::replace(&mut self.has_warned, true)
    }
}

/// Runs `work`. After two seconds it logs `what` with the last error, and again when that error changes, at
/// most every two seconds.
pub(crate) async fn with_warnings<T>(what: &str, last_error: &LastError, work: impl Future<Output = T>) -> T {
    tokio::select! {
        done = work => done,
        never = warn_every(what, last_error, WARNING_INTERVAL) => match never {},
    }
}

/// Logs the warnings of [`with_warnings`] for as long as it is polled.
pub(crate) async fn warn_forever(what: String, last_error: Arc<LastError>) -> Infallible {
    warn_every(&what, &last_error, WARNING_INTERVAL).await
}

async fn warn_every(what: &str, last_error: &LastError, every: Duration) -> Infallible {
    let mut logged = String::new();
    loop {
        tokio::time::sleep(every).await;
        let now = last_error.describe();
        if now != logged {
            tracing::warn!("{what}: {now}");
            logged = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use tokio::sync::Notify;
    use tracing::field::{Field, Visit};
    use tracing::span;

    use super::*;

    #[derive(Default)]
    struct WarningLog {
        lines: Mutex<Vec<String>>,
        changed: Notify,
    }

    struct LogLine(String);

    impl Visit for LogLine {
        fn record_debug(&mut self, _: &Field, value: &dyn std::fmt::Debug) {
            write!(self.0, "{value:?}").expect("a string takes everything");
        }
    }

    struct Subscriber(Arc<WarningLog>);

    impl tracing::Subscriber for Subscriber {
        fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
            *metadata.level() == tracing::Level::WARN
        }

        fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
            span::Id::from_u64(1)
        }

        fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

        fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

        fn event(&self, event: &tracing::Event<'_>) {
            let mut line = LogLine(String::new());
            event.record(&mut line);
            lock(&self.0.lines).push(line.0);
            self.0.changed.notify_one();
        }

        fn enter(&self, _: &span::Id) {}

        fn exit(&self, _: &span::Id) {}
    }

    #[test]
    fn a_lasting_outage_warns_once() {
        let mut outage = Outage::default();
        let start = Instant::now();
        let warns = [0, 1, 21, 22].map(|seconds| outage.on_failure(start + Duration::from_secs(seconds)));
        assert_eq!(warns, [false, false, true, false]);
    }

    #[tokio::test]
    async fn each_cause_is_logged_once() {
        let log = Arc::new(WarningLog::default());
        let _logging = tracing::subscriber::set_default(Subscriber(Arc::clone(&log)));
        let last_error = LastError::default();
        let gone = |address: &str| Error::Unreachable { address: address.into(), why: "gone".into() };
        let work = async {
            log.changed.notified().await;
            for address in ["a:1", "a:1", "b:1"] {
                last_error.set(&gone(address));
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            while lock(&log.lines).len() < 3 {
                log.changed.notified().await;
            }
        };
        tokio::select! {
            () = work => {}
            never = warn_every("not yet", &last_error, Duration::from_millis(5)) => match never {},
        }
        let lines = lock(&log.lines);
        assert_eq!(lines.len(), 3, "{lines:?}");
        assert_eq!(lines[0], "not yet: no answer yet");
        assert!(lines[1].starts_with("not yet: no broker answers at a:1: gone. Check "), "{lines:?}");
        assert!(lines[2].contains("b:1"), "{lines:?}");
    }
}
