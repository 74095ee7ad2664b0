//! The request queue of one coordinator. Its slots are shared fairly, so that one user cannot get the
//! requests of others rejected.

use std::sync::Arc;

use quire_engine::coordination::{Coordinator, Rejection, Reply};
use quire_protocol::limits;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::hosted::Hosted;
use crate::budget::{Budget, Held};

/// A message to a coordinator.
pub(super) enum Ask<M: Hosted> {
    Request {
        request: M::Request,
        answer: Responder<M>,
    },
    /// Reads the in-memory state. Dropped unless the coordinator is active.
    Inspect(Inspector<M>),
}

type Inspector<M> = Box<dyn FnOnce(&Coordinator<M>) + Send>;

/// Sends the response to a request. Holds the request's queue slots until then, even if the client has disconnected.
pub(super) struct Responder<M: Hosted> {
    sender: oneshot::Sender<Reply<M>>,
    _places: Option<Held>,
}

/// The sending side of the queue.
pub(super) struct Queue<M: Hosted> {
    pub(super) asks: mpsc::Sender<Ask<M>>,
    places: Arc<Budget>,
}

impl<M: Hosted> Responder<M> {
    pub(super) fn send(self, result: Reply<M>) {
        let _ = self.sender.send(result);
    }
}

impl<M: Hosted> Queue<M> {
    pub(super) fn new() -> (Arc<Queue<M>>, mpsc::Receiver<Ask<M>>) {
        let (asks, asked) = mpsc::channel(limits::GROUP_REQUESTS_MAX);
        (Arc::new(Queue { asks, places: Budget::new(limits::GROUP_REQUESTS_MAX, 1) }), asked)
    }

    /// Waits for a queue slot of this user, sends the request, and waits for the response.
    pub(super) async fn ask(&self, principal: &str, request: M::Request) -> Reply<M> {
        let places = match M::queue_slots(&request) {
            Some(count) => {
                let account = self.places.account(principal);
                let taken = timeout(limits::GROUP_ANSWER_TIME_MAX, account.take(count)).await;
                Some(taken.map_err(|_| Rejection::Busy)?)
            }
            None => None,
        };
        let (sender, answered) = oneshot::channel();
        let (patience, answer) = (M::timeout(&request), Responder { sender, _places: places });
        self.asks.try_send(Ask::Request { request, answer }).map_err(|refused| match refused {
            TrySendError::Full(_) => Rejection::Busy,
            // The coordinator is restarting.
            TrySendError::Closed(_) => Rejection::Loading,
        })?;
        match timeout(patience, answered).await {
            Ok(Ok(answer)) => answer,
            // The runner has stopped: the replica was removed, or the broker is shutting down.
            Ok(Err(_)) => Err(Rejection::NotCoordinator.into()),
            Err(_) => Err(Rejection::Unknown.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use quire_engine::group::classic::request::{ClassicRequest, JoinGroup};
    use quire_engine::group::coordinator::GroupMachine;
    use quire_engine::group::{GroupRefusal, Request};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_user_does_not_fill_the_queue_and_parked_joins_take_no_place() {
        let (queue, mut asked) = Queue::<GroupMachine>::new();
        let mut parked = Vec::new();
        for _ in 0..2 * limits::GROUP_REQUESTS_MAX {
            let join = Request::Classic(ClassicRequest::Join(JoinGroup::default()));
            assert!(queue.ask("a", join).now_or_never().is_none());
            parked.push(asked.try_recv().expect("the coordinator gets it"));
            assert!(queue.ask("a", Request::List).now_or_never().is_none(), "it is refused");
            parked.extend(asked.try_recv());
        }
        assert_eq!(parked.len() - 2 * limits::GROUP_REQUESTS_MAX, limits::GROUP_REQUESTS_MAX / 4 * 3);
        assert!(queue.ask("b", Request::List).now_or_never().is_none() && asked.try_recv().is_ok());
        assert_eq!(queue.ask("a", Request::List).await, Err(GroupRefusal::Busy));
    }
}
