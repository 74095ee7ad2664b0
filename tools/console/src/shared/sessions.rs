//! The browsers in which one user is signed in.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::access::is_same_secret;

/// A further session ends the user's oldest.
const SESSIONS_PER_USER_MAX: usize = 16;

/// When a session ends.
#[derive(Debug, Clone, Copy)]
pub struct SessionTimes {
    /// The time after the person's last request.
    pub idle: Duration,
    /// The time after the sign-in.
    pub max: Duration,
}

pub struct Sessions {
    times: SessionTimes,
    newest_first: VecDeque<Session>,
}

pub struct Session {
    secret: String,
    started_at: Instant,
    pub used_at: Instant,
    /// Sends nothing. Its receivers notice when the session is dropped.
    pub alive: watch::Sender<()>,
}

impl Sessions {
    pub fn new(times: SessionTimes) -> Sessions {
        Sessions { times, newest_first: VecDeque::new() }
    }

    pub fn start(&mut self, secret: String, now: Instant) {
        self.newest_first.truncate(SESSIONS_PER_USER_MAX - 1);
        self.newest_first.push_front(Session {
            secret,
            started_at: now,
            used_at: now,
            alive: watch::Sender::default(),
        });
    }

    pub fn find(&mut self, secret: &[u8], now: Instant) -> Option<&mut Session> {
        self.expire(now);
        self.newest_first.iter_mut().find(|session| is_same_secret(&session.secret, secret))
    }

    pub fn end(&mut self, secret: &[u8]) {
        self.newest_first.retain(|session| !is_same_secret(&session.secret, secret));
    }

    pub fn expire(&mut self, now: Instant) {
        self.newest_first.retain(|session| {
            now - session.used_at < self.times.idle && now - session.started_at < self.times.max
        });
    }

    pub fn is_empty(&self) -> bool {
        self.newest_first.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMES: SessionTimes = SessionTimes { idle: Duration::from_secs(10), max: Duration::from_secs(25) };

    #[test]
    fn use_extends_a_session_up_to_its_maximum() {
        let (mut sessions, start) = (Sessions::new(TIMES), Instant::now());
        sessions.start("idle".into(), start);
        sessions.start("used".into(), start);
        for (seconds, expected) in [
            (9, (true, true)),
            (10, (false, true)),
            (19, (false, true)),
            (24, (false, true)),
            (25, (false, false)),
        ] {
            let now = start + Duration::from_secs(seconds);
            let is_used = sessions.find(b"used", now).map(|session| session.used_at = now).is_some();
            assert_eq!((sessions.find(b"idle", now).is_some(), is_used), expected, "{seconds}");
        }
    }

    #[test]
    fn the_limit_and_a_sign_out_each_end_one_session() {
        let (mut sessions, now) = (Sessions::new(TIMES), Instant::now());
        (0..=16).for_each(|number| sessions.start(number.to_string(), now));
        sessions.end(b"7");
        let ended: Vec<_> =
            (0..=16).filter(|number| sessions.find(number.to_string().as_bytes(), now).is_none()).collect();
        assert_eq!(ended, [0, 7]);
    }
}
