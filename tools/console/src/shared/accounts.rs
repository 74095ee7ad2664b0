//! The users who are signed in. Each has a client, a [`Context`] and a router, which only that user's sessions reach.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use quire_base::tasks::{join_all, spawn, spawn_blocking};
use quire_client::{Client, ErrorCode, Profile};
use quire_command::connect;
use quire_command::failure::Failure;
use quire_protocol::limits;
use quire_protocol::sync::lock;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

use super::attempts::{Attempts, Source};
use super::known_brokers::KnownBrokers;
use super::sessions::{SessionTimes, Sessions};
use super::{LoadProfile, log};
use crate::context::{Context, SignIn};
use crate::server::random_secret;
use crate::{Options, site};

pub const USERS_MAX: usize = 256;
/// A broker checks one password of an address at a time. A longer queue there would delay the reconnections of other users.
const SIGN_INS_AT_ONCE: usize = 4;
const QUEUE_TIME_MAX: Duration = Duration::from_secs(10);
/// How often sessions expire, and how often each user's login is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub struct Accounts {
    pub options: Options,
    load_profile: LoadProfile,
    times: SessionTimes,
    sign_ins: Semaphore,
    attempts: Mutex<Attempts>,
    open: Mutex<Vec<Account>>,
    known_brokers: Arc<KnownBrokers>,
}

struct Account {
    /// Contains the password, with which the client connects to further brokers.
    profile: Profile,
    context: Arc<Context>,
    router: Router,
    sessions: Sessions,
    /// When a job last ran. The account then stays for the idle time without a session, so that its user can see the result.
    job_seen_at: Option<Instant>,
}

/// A request's access to its user's pages.
pub struct Admission {
    pub user: String,
    pub router: Router,
    /// Closes when the session ends.
    pub alive: watch::Receiver<()>,
}

pub enum SignInError {
    WrongPassword,
    /// Too many attempts have failed. The next is possible after this time.
    Limited(Duration),
    Busy,
    Full,
    Cluster(Failure),
}

impl Accounts {
    pub fn new(options: Options, load_profile: LoadProfile, times: SessionTimes) -> Accounts {
        let sign_ins = Semaphore::new(SIGN_INS_AT_ONCE);
        Accounts {
            options,
            load_profile,
            times,
            sign_ins,
            attempts: Mutex::default(),
            open: Mutex::default(),
            known_brokers: Arc::default(),
        }
    }

    /// Lets a broker check the password, and returns the secret of a new session.
    pub async fn sign_in(&self, user: &str, password: &str, browser: IpAddr) -> Result<String, SignInError> {
        if user.len() > limits::PRINCIPAL_BYTES_MAX || password.len() > limits::PASSWORD_BYTES_MAX {
            return Err(SignInError::WrongPassword);
        }
        let _permit =
            timeout(QUEUE_TIME_MAX, self.sign_ins.acquire()).await.map_err(|_| SignInError::Busy)?;
        let load = self.load_profile.clone();
        let loaded = spawn_blocking(move || load()).await.map_err(|_| SignInError::Busy)?;
        let profile = loaded.map_err(SignInError::Cluster)?.password(user, password);
        let source = Source::new(user, browser);
        lock(&self.attempts).begin(&source, Instant::now()).map_err(SignInError::Limited)?;
        match Client::connect_configured(self.known_brokers.add_to(&profile), connect::client_config()).await
        {
            Ok(client) => {
                lock(&self.attempts).succeed(source);
                self.start_session(profile, client)
            }
            Err(error) if error.code() == Some(ErrorCode::NotAuthorized) => Err(SignInError::WrongPassword),
            Err(error) => {
                // An isolated broker reports a wrong password with another code, which must count too.
                if error.code().is_none() {
                    lock(&self.attempts).cancel(&source);
                }
                Err(SignInError::Cluster(connect::connect_failure(&profile, error)))
            }
        }
    }

    /// Finds the session with this secret. A request that `is_activity` restarts its idle time.
    pub fn admit(&self, secret: &[u8], is_activity: bool) -> Option<Admission> {
        let now = Instant::now();
        lock(&self.open).iter_mut().filter(|account| !account.context.is_closed()).find_map(|account| {
            let session = account.sessions.find(secret, now)?;
            if is_activity {
                session.used_at = now;
            }
            let user = account.context.client.principal().to_owned();
            Some(Admission { user, router: account.router.clone(), alive: session.alive.subscribe() })
        })
    }

    pub fn sign_out(&self, secret: &[u8]) {
        lock(&self.open).iter_mut().for_each(|account| account.sessions.end(secret));
    }

    /// Ends expired sessions and unused accounts, until the future is dropped.
    pub async fn expire_sessions(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let now = Instant::now();
            lock(&self.open).retain_mut(|account| {
                account.sessions.expire(now);
                if account.context.jobs.is_any_running() {
                    account.job_seen_at = Some(now);
                }
                let has_job = account.job_seen_at.is_some_and(|at| now - at < self.times.idle);
                !account.context.is_closed() && (has_job || !account.sessions.is_empty())
            });
        }
    }

    pub async fn close_all(&self) {
        let clients: Vec<_> =
            lock(&self.open).drain(..).map(|account| account.context.client.clone()).collect();
        join_all(clients.iter().map(Client::close)).await;
    }

    /// Joins the account with the same password, if there is one. An account with the user's former password is about to end.
    fn start_session(&self, profile: Profile, client: Client) -> Result<String, SignInError> {
        let (secret, now, mut open) = (random_secret(), Instant::now(), lock(&self.open));
        let existing =
            open.iter().position(|account| account.profile == profile && !account.context.is_closed());
        let index = existing.unwrap_or(open.len());
        if existing.is_none() && open.len() < USERS_MAX {
            let context = Context::new(client, self.options.clone(), SignIn::Password);
            spawn(watch_login(context.clone(), self.known_brokers.clone(), profile.address().to_owned()));
            let router = site::router(context.clone());
            let sessions = Sessions::new(self.times);
            open.push(Account { profile, context, router, sessions, job_seen_at: None });
        } else {
            spawn(async move { client.close().await });
        }
        open.get_mut(index).ok_or(SignInError::Full)?.sessions.start(secret.clone(), now);
        Ok(secret)
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.context.close();
    }
}

/// Closes the context once the brokers refuse its password, and the client once the context is closed. Meanwhile it stores the
/// brokers of the cluster at the `configured` address.
async fn watch_login(context: Arc<Context>, known_brokers: Arc<KnownBrokers>, configured: String) {
    let admin = context.client.admin();
    let wait_for_refusal = async {
        loop {
            // This request needs no permission.
            match admin.describe_cluster().await {
                Ok(cluster) => known_brokers.store(&configured, &cluster.brokers),
                Err(error) if error.code() == Some(ErrorCode::NotAuthorized) => break,
                Err(_) => {}
            }
            sleep(CHECK_INTERVAL).await;
        }
        log(&format!("{} was signed out: the password is no longer valid", context.client.principal()));
    };
    tokio::select! {
        () = wait_for_refusal => context.close(),
        () = context.closed() => {}
    }
    context.client.close().await;
}
