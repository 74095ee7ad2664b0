//! Name lookups. Every connection to a host name starts here.
//!
//! The system's resolver waits 5 s for each name server that is down, which is longer than most timeouts of a connection. So:
//!
//! - A lookup continues after its caller has timed out, and the caller's next attempt gets the result.
//! - Callers share the running lookup of a name, so retries occupy no further threads.
//! - While a lookup is slow or fails, callers get the name's last addresses, like a resolver that serves stale data (RFC 8767).

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use quire_protocol::limits;
use quire_protocol::sync::lock;
use tokio::sync::watch;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout, timeout_at};

/// How long a lookup may run before callers get the last addresses. A working name server is faster, so a new address is used at once.
const FRESH_WAIT_MAX: Duration = Duration::from_millis(50);
/// How long [`resolve`] uses a name's last addresses. Java caches addresses for the same time.
const SHARED_AGE_MAX: Duration = Duration::from_secs(30);

static SHARED: LazyLock<Resolver> = LazyLock::new(|| Resolver::new(SHARED_AGE_MAX));

/// Looks names up, and remembers their last addresses.
pub struct Resolver {
    age_max: Duration,
    look_up: Arc<LookupFn>,
    names: Mutex<BTreeMap<String, Name>>,
}

type LookupFn = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// The newest lookup of a name. Its thread holds the sender, so the channel is closed once the lookup has ended.
#[derive(Clone)]
struct Name {
    started_at: Instant,
    results: watch::Receiver<Results>,
}

#[derive(Clone, Default)]
struct Results {
    /// When a lookup last succeeded, and its addresses.
    found: Option<(Instant, Vec<SocketAddr>)>,
    /// The error of the last lookup that has ended, if that lookup failed.
    error: Option<Arc<io::Error>>,
}

/// Returns the addresses of `host` from the resolver that the whole process shares.
///
/// # Errors
/// As [`Resolver::resolve`].
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    SHARED.resolve(host, port).await
}

/// Waits for the lookup of `host`, so that a timeout that starts afterwards does not include it. The connection reports a failed lookup.
pub async fn wait_for_lookup(host: &str) {
    let _ = resolve(host, 0).await;
}

/// Like [`tokio::time::timeout`] for `work` that connects to `host`, but the time starts after the lookup.
///
/// # Errors
/// If `work` takes longer than `time`.
pub async fn timeout_after_lookup<T>(
    host: &str,
    time: Duration,
    work: impl Future<Output = T>,
) -> Result<T, Elapsed> {
    wait_for_lookup(host).await;
    timeout(time, work).await
}

impl Resolver {
    /// Creates a resolver that uses a name's last addresses for `age_max`.
    pub fn new(age_max: Duration) -> Resolver {
        let look_up = |host: &str| Ok((host, 0).to_socket_addrs()?.collect());
        Resolver { age_max, look_up: Arc::new(look_up), names: Mutex::default() }
    }

    /// Returns the addresses of `host`, which may be an IP address. Cancel-safe.
    ///
    /// # Errors
    /// If the name has no last addresses, and its lookup fails or takes longer than [`limits::NAME_LOOKUP_TIME_MAX`].
    pub async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }

        let Name { started_at, mut results } = self.start_lookup(host);
        let last = self.usable_addresses(&results.borrow());
        let deadline = match last {
            Some(_) => started_at + FRESH_WAIT_MAX,
            None => Instant::now() + limits::NAME_LOOKUP_TIME_MAX,
        };
        let ended = timeout_at(deadline, async { while results.changed().await.is_ok() {} }).await;

        let results = results.borrow();
        let Some(mut addresses) = self.usable_addresses(&results).or(last) else {
            return Err(match (ended, &results.error) {
                (Ok(()), Some(error)) => io::Error::new(error.kind(), Arc::clone(error)),
                _ => io::Error::new(io::ErrorKind::TimedOut, "the DNS lookup timed out"),
            });
        };
        addresses.iter_mut().for_each(|address| address.set_port(port));
        Ok(addresses)
    }

    /// Returns whether the last lookup of `host` has failed, or its first lookup still runs.
    pub fn is_unresolved(&self, host: &str) -> bool {
        lock(&self.names).get(host).is_some_and(|name| {
            let results = name.results.borrow();
            results.error.is_some() || results.found.is_none()
        })
    }

    /// Starts a lookup of `host`, unless one is running.
    fn start_lookup(&self, host: &str) -> Name {
        let mut names = lock(&self.names);
        let earlier = match names.get(host) {
            Some(name) if name.is_running() => return name.clone(),
            Some(name) => name.results.borrow().clone(),
            None => Results::default(),
        };
        // Other clusters advertise names, so the map must not keep every name that was ever used.
        names.retain(|_, name| {
            name.is_running()
                || name.started_at.elapsed() < self.age_max
                || self.usable_addresses(&name.results.borrow()).is_some()
        });

        let (sender, results) = watch::channel(earlier);
        let name = Name { started_at: Instant::now(), results };
        names.insert(host.to_owned(), name.clone());
        drop(names);

        let (look_up, host) = (Arc::clone(&self.look_up), host.to_owned());
        tokio::task::spawn_blocking(move || match look_up(&host) {
            Ok(found) => drop(sender.send(Results { found: Some((Instant::now(), found)), error: None })),
            Err(error) => sender.send_modify(|results| results.error = Some(Arc::new(error))),
        });
        name
    }

    fn usable_addresses(&self, results: &Results) -> Option<Vec<SocketAddr>> {
        let (found_at, addresses) = results.found.as_ref()?;
        (found_at.elapsed() < self.age_max).then(|| addresses.clone())
    }
}

impl Name {
    fn is_running(&self) -> bool {
        self.results.has_changed().is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;
    use tokio::time::advance;

    use super::*;

    const AGE_MAX: Duration = Duration::from_secs(30);

    /// A resolver whose lookups each wait for one answer of the test. The clock of the tests is paused.
    struct Rig {
        resolver: Resolver,
        answers: mpsc::Sender<Option<u8>>,
    }

    impl Rig {
        fn new() -> Rig {
            let (answers, received) = mpsc::channel();
            let received = Mutex::new(received);
            let look_up = move |_: &str| match lock(&received).recv() {
                Ok(Some(last_byte)) => Ok(vec![address(last_byte, 0)]),
                _ => Err(io::Error::other("no such name")),
            };
            Rig { resolver: Resolver { look_up: Arc::new(look_up), ..Resolver::new(AGE_MAX) }, answers }
        }

        /// Ends the running lookup of the name "a".
        async fn answer(&self, last_byte: Option<u8>) {
            let mut results = lock(&self.resolver.names)["a"].results.clone();
            self.answers.send(last_byte).expect("the resolver exists");
            while results.changed().await.is_ok() {}
        }

        /// Resolves the name "a", and gives up after `time`.
        async fn resolve_within(&self, time: Duration) -> Option<Result<Vec<SocketAddr>, String>> {
            let resolving =
                self.resolver.resolve("a", 9).map(|found| found.map_err(|error| error.to_string()));
            let mut resolving = Box::pin(resolving);
            if let Some(resolved) = resolving.as_mut().now_or_never() {
                return Some(resolved);
            }
            advance(time).await;
            resolving.now_or_never()
        }
    }

    fn address(last_byte: u8, port: u16) -> SocketAddr {
        ([127, 0, 0, last_byte], port).into()
    }

    #[tokio::test(start_paused = true)]
    async fn a_lookup_outlives_its_callers_and_serves_the_next_attempt() {
        let (rig, second) = (Rig::new(), Duration::from_secs(1));
        for _ in 0..10 {
            assert_eq!(rig.resolve_within(second).await, None);
        }
        assert!(rig.resolver.is_unresolved("a"));

        rig.answer(Some(1)).await;
        assert_eq!(rig.resolve_within(second).await, Some(Ok(vec![address(1, 9)])));
        assert!(!rig.resolver.is_unresolved("a"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_quick_lookup_replaces_the_last_addresses() {
        let rig = Rig::new();
        for last_byte in [1, 2] {
            rig.answers.send(Some(last_byte)).expect("the resolver exists");
            assert_eq!(rig.resolver.resolve("a", 9).await.ok(), Some(vec![address(last_byte, 9)]));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_addresses_outlast_failed_lookups_until_they_are_too_old() {
        let rig = Rig::new();
        let resolve = async |answer| {
            rig.answers.send(answer).expect("the resolver exists");
            rig.resolver.resolve("a", 9).await.map_err(|error| error.to_string())
        };
        assert_eq!(resolve(Some(1)).await, Ok(vec![address(1, 9)]));
        assert_eq!(resolve(None).await, Ok(vec![address(1, 9)]));
        assert!(rig.resolver.is_unresolved("a"));

        advance(AGE_MAX).await;
        assert_eq!(resolve(None).await, Err("no such name".to_owned()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_lookup_that_never_ends_times_out_and_an_ip_address_needs_none() {
        let rig = Rig::new();
        let resolved = rig.resolve_within(2 * limits::NAME_LOOKUP_TIME_MAX).await;
        assert_eq!(resolved, Some(Err("the DNS lookup timed out".to_owned())));
        assert_eq!(rig.resolver.resolve("127.0.0.7", 9).await.ok(), Some(vec![address(7, 9)]));
    }
}
