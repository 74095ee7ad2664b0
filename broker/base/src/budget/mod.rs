//! A resource that clients share, such as memory, and the rules that keep one client from taking all of it.
//!
//! - A connection holds at most the budget's per-connection limit.
//! - A user holds at most three quarters of what other users leave, so another user always finds some.
//! - Waiters are served in order. A waiter is overtaken only by users that hold less. One that waits for its
//!   own connection's limit delays only that connection.
//! - While others wait, a client that neither sends nor reads loses its reservation ([`StallDetector`]).
//! - A message that is still arriving reserves memory as its bytes arrive ([`Upload`]).

mod pace;
mod upload;

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use quire_protocol::sync::lock;
use tokio::sync::{Semaphore, oneshot};

pub use pace::{StallDetector, Stalled};
pub use upload::{Upload, UploadError};

/// Uploads reserve their whole announced length while together they hold at most the budget divided by this.
const WHOLE_UPLOADS_DIVISOR: usize = 8;
/// Uploads reserve step by step while together they hold at most the budget divided by this. Beyond that, an
/// upload waits for all its remaining memory at once, so that partial uploads cannot deadlock.
const STEPWISE_UPLOADS_DIVISOR: usize = 4;
/// The waiters of one user that [`Account::reserve_briefly`] lets into the queue, which every release scans.
const BRIEF_WAITERS_PER_USER: usize = 64;

/// One shared resource. No single reservation may exceed half of it.
#[derive(Debug)]
pub struct Budget {
    size: usize,
    connection_max: usize,
    state: Mutex<State>,
}

/// One connection's handle for reserving from a limited resource that connections share.
#[derive(Debug, Clone)]
pub struct Account(Arc<Balance>);

/// A reservation from a budget. Dropping it releases the amount.
#[derive(Debug)]
pub struct Reservation {
    account: Account,
    amount: usize,
    /// Whether it counts as memory of a message that is still arriving.
    is_upload: bool,
    /// Its ticket in the queue, while it waits for more.
    waiting: Option<(u64, oneshot::Receiver<usize>)>,
}

/// The amounts that a connection and its user hold. They change only under the budget's lock.
#[derive(Debug)]
struct Balance {
    budget: Arc<Budget>,
    user: Arc<UserBalance>,
    of_connection: AtomicUsize,
    /// Keeps one connection from taking all of its user's places in the queue.
    brief_waiter: Semaphore,
}

#[derive(Debug)]
struct UserBalance {
    held: AtomicUsize,
    brief_waiters: Semaphore,
}

#[derive(Debug, Default)]
struct State {
    used: usize,
    /// The part of `used` that is reserved for messages that are still arriving.
    uploading: usize,
    users: HashMap<String, Arc<UserBalance>>,
    queue: VecDeque<Waiter>,
    tickets: u64,
    /// Whether a waiter is blocked by more than its own connection.
    is_contended: bool,
}

#[derive(Debug)]
struct Waiter {
    ticket: u64,
    account: Account,
    want: ReservationRequest,
    granted: oneshot::Sender<usize>,
}

#[derive(Debug, Clone, Copy)]
struct ReservationRequest {
    /// The amount already reserved.
    held: usize,
    rest: usize,
    /// The part of `rest` that a message that is still arriving needs next.
    step: Option<usize>,
}

impl Budget {
    /// Creates a budget of `size`, with a limit for each connection.
    pub fn new(size: usize, connection_max: usize) -> Arc<Budget> {
        Arc::new(Budget { size, connection_max, state: Mutex::default() })
    }

    /// Opens an account for a new connection. Before a login, `user` is the client's address.
    pub fn open_account(self: &Arc<Budget>, user: &str) -> Account {
        let users = &mut self.lock_state().users;
        let user = users.get(user).cloned().unwrap_or_else(|| {
            // Users without a connection are removed only from a full map, so that a login does not cost the number of users.
            if users.len() == users.capacity() {
                users.retain(|_, held| Arc::strong_count(held) > 1);
                users.reserve(users.len());
            }
            let balance = UserBalance {
                held: AtomicUsize::new(0),
                brief_waiters: Semaphore::new(BRIEF_WAITERS_PER_USER),
            };
            Arc::clone(users.entry(user.to_owned()).or_insert(Arc::new(balance)))
        });
        Account(Arc::new(Balance {
            budget: Arc::clone(self),
            user,
            of_connection: AtomicUsize::new(0),
            brief_waiter: Semaphore::new(1),
        }))
    }

    /// Returns the budget's total.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Returns the limit of one connection.
    pub fn connection_max(&self) -> usize {
        self.connection_max
    }

    /// Returns the amount that all accounts hold.
    pub fn used(&self) -> usize {
        self.lock_state().used
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl Account {
    /// Waits for this amount, capped at half of the budget.
    pub async fn reserve(&self, amount: usize) -> Reservation {
        let mut held = Reservation::empty(self, false);
        held.reserve_more(amount.min(self.0.budget.size.div_ceil(2)), None).await;
        held
    }

    /// Waits for one unit of a resource that is never held while waiting, such as a thread. The cost does not grow with the
    /// number of the user's waiters, so that thousands of its clients can reconnect at once.
    pub async fn reserve_briefly(&self) -> Reservation {
        let _permits = (self.0.brief_waiter.acquire().await, self.0.user.brief_waiters.acquire().await);
        self.reserve(1).await
    }

    /// Reserves `amount` if that is possible without waiting, and returns `None` otherwise.
    pub fn try_reserve(&self, amount: usize) -> Option<Reservation> {
        futures_util::FutureExt::now_or_never(self.reserve(amount))
    }

    /// Returns the amount that this account's connection holds.
    pub fn held(&self) -> usize {
        self.0.of_connection.load(Relaxed)
    }

    /// Returns whether this account holds a reservation while other clients wait.
    fn blocks_others(&self) -> bool {
        self.held() > 0 && self.0.budget.lock_state().is_contended
    }
}

impl Reservation {
    fn empty(account: &Account, is_upload: bool) -> Reservation {
        Reservation { account: account.clone(), amount: 0, is_upload, waiting: None }
    }

    /// Waits for `rest` more, or for `step` of it. Cancel-safe: the next call resumes the same wait.
    async fn reserve_more(&mut self, rest: usize, step: Option<usize>) {
        if self.waiting.is_none() {
            let want = ReservationRequest { held: self.amount, rest, step };
            let mut state = self.account.0.budget.lock_state();
            let amount = state.next_grant(&self.account.0, want);
            if state.queue.is_empty()
                && fits_connection(&self.account.0, want, amount)
                && state.fits(&self.account.0, amount)
            {
                state.add_usage(&self.account.0, amount, self.is_upload);
                self.amount += amount;
                return;
            }
            let (granted, receiver) = oneshot::channel();
            state.tickets += 1;
            let ticket = state.tickets;
            state.queue.push_back(Waiter { ticket, account: self.account.clone(), want, granted });
            state.grant_waiters();
            self.waiting = Some((ticket, receiver));
        }
        if let Some((_, receiver)) = &mut self.waiting {
            // Unconstrained, so that tokio's cooperative scheduling never reports a ready grant as pending.
            self.amount +=
                tokio::task::unconstrained(receiver).await.expect("a waiter leaves the queue with its grant");
            self.waiting = None;
        }
    }

    /// Stops counting the reservation as memory for a message that is still arriving.
    fn end_upload(&mut self) {
        if std::mem::take(&mut self.is_upload) {
            let mut state = self.account.0.budget.lock_state();
            state.uploading -= self.amount;
            state.grant_waiters();
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let balance = &self.account.0;
        let mut state = balance.budget.lock_state();
        if let Some((ticket, receiver)) = &mut self.waiting {
            state.queue.retain(|waiter| waiter.ticket != *ticket);
            self.amount += receiver.try_recv().unwrap_or(0);
        }
        state.used -= self.amount;
        state.uploading -= if self.is_upload { self.amount } else { 0 };
        balance.user.held.fetch_sub(self.amount, Relaxed);
        balance.of_connection.fetch_sub(self.amount, Relaxed);
        state.grant_waiters();
    }
}

impl State {
    fn next_grant(&self, balance: &Balance, want: ReservationRequest) -> usize {
        let size = balance.budget.size;
        let is_announced = want.held == 0 && self.uploading + want.rest <= size / WHOLE_UPLOADS_DIVISOR;
        let step = want
            .step
            .filter(|step| !is_announced && self.uploading + step <= size / STEPWISE_UPLOADS_DIVISOR);
        step.unwrap_or(want.rest)
    }

    fn fits(&self, balance: &Balance, amount: usize) -> bool {
        let of_user = balance.user.held.load(Relaxed);
        let left_by_others = balance.budget.size - (self.used - of_user);
        of_user + amount <= left_by_others - left_by_others / 4
    }

    fn add_usage(&mut self, balance: &Balance, amount: usize, is_upload: bool) {
        self.used += amount;
        self.uploading += if is_upload { amount } else { 0 };
        balance.user.held.fetch_add(amount, Relaxed);
        balance.of_connection.fetch_add(amount, Relaxed);
    }

    /// Grants the amounts that fit now.
    fn grant_waiters(&mut self) {
        if self.queue.is_empty() {
            self.is_contended = false;
            return;
        }

        // The smallest amount held by a user with a blocked waiter.
        let mut blocked_at: Option<usize> = None;
        // Connections with a waiter that exceeds their limit.
        let mut full = HashSet::new();
        let mut at = 0;
        while let Some(Waiter { account, want, .. }) = self.queue.get(at) {
            let amount = self.next_grant(&account.0, *want);
            let of_user = account.0.user.held.load(Relaxed);
            // An upload that has started does not wait behind its connection's waiter, which may need its memory.
            let is_behind = want.held == 0 && full.contains(&Arc::as_ptr(&account.0));
            if is_behind || blocked_at.is_some_and(|held| held <= of_user) {
                at += 1;
            } else if !fits_connection(&account.0, *want, amount) {
                full.insert(Arc::as_ptr(&account.0));
                at += 1;
            } else if !self.fits(&account.0, amount) {
                (blocked_at, at) = (Some(of_user), at + 1);
            } else if let Some(Waiter { account, want, granted, .. }) = self.queue.remove(at) {
                self.add_usage(&account.0, amount, want.step.is_some());
                // Cannot fail: a reservation dequeues its waiter before it drops the receiver.
                let _ = granted.send(amount);
            }
        }
        self.is_contended = blocked_at.is_some();
    }
}

/// Whether the amount is within the connection's limit. A connection's only reservation is exempt.
fn fits_connection(balance: &Balance, want: ReservationRequest, amount: usize) -> bool {
    let held = balance.of_connection.load(Relaxed);
    held == want.held || held + amount <= balance.budget.connection_max
}

#[cfg(test)]
mod tests;
