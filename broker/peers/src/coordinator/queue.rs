//! A coordinator's request queue. Its slots are shared fairly, so that one user cannot crowd out others.

use std::sync::Arc;

use quire_base::budget::{Budget, Reservation};
use quire_engine::coordination::{Coordinator, Rejection, Reply};
use quire_protocol::limits;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::hosted::HostedCoordinator;

pub enum Message<M: HostedCoordinator> {
    Request {
        request: M::Request,
        responder: Responder<M>,
    },
    /// Reads the in-memory state. Dropped unless the coordinator is active.
    Inspect(InspectCallback<M>),
}

type InspectCallback<M> = Box<dyn FnOnce(&Coordinator<M>) + Send>;

/// Sends the response to a request. Holds the request's queue slots until then, even if the client has disconnected.
pub struct Responder<M: HostedCoordinator> {
    sender: oneshot::Sender<Reply<M>>,
    _slots: Option<Reservation>,
}

pub struct Queue<M: HostedCoordinator> {
    pub messages: mpsc::Sender<Message<M>>,
    slots: Arc<Budget>,
}

impl<M: HostedCoordinator> Responder<M> {
    pub fn send(self, result: Reply<M>) {
        let _ = self.sender.send(result);
    }
}

impl<M: HostedCoordinator> Queue<M> {
    pub fn new() -> (Arc<Queue<M>>, mpsc::Receiver<Message<M>>) {
        let (messages, receiver) = mpsc::channel(limits::GROUP_REQUESTS_MAX);
        (Arc::new(Queue { messages, slots: Budget::new(limits::GROUP_REQUESTS_MAX, 1) }), receiver)
    }

    /// Waits for a queue slot of this user, sends the request, and waits for the response.
    pub async fn send(&self, principal: &str, request: M::Request) -> Reply<M> {
        let slots = match M::queue_slots(&request) {
            Some(count) => {
                let account = self.slots.open_account(principal);
                let taken = timeout(limits::GROUP_RESPONSE_TIME_MAX, account.reserve(count)).await;
                Some(taken.map_err(|_| Rejection::Busy)?)
            }
            None => None,
        };
        let (sender, response) = oneshot::channel();
        let time_max = M::timeout(&request);
        let timed_out = if M::is_read(&request) { Rejection::Unconfirmed } else { Rejection::Unknown };
        let responder = Responder { sender, _slots: slots };
        self.messages.try_send(Message::Request { request, responder }).map_err(|refused| match refused {
            TrySendError::Full(_) => Rejection::Busy,
            // The coordinator is restarting.
            TrySendError::Closed(_) => Rejection::Loading,
        })?;
        match timeout(time_max, response).await {
            Ok(Ok(responder)) => responder,
            // The runner has stopped: the replica was removed, or the broker is shutting down.
            Ok(Err(_)) => Err(Rejection::NotCoordinator.into()),
            Err(_) => Err(timed_out.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use quire_engine::group::classic::request::{ClassicRequest, JoinGroup};
    use quire_engine::group::coordinator::GroupMachine;
    use quire_engine::group::{CoordinatorError, Request};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_change_has_an_unknown_outcome() {
        let (queue, _receiver) = Queue::<GroupMachine>::new();
        assert_eq!(queue.send("a", Request::List).await, Err(CoordinatorError::Unconfirmed));
        let delete = Request::DeleteGroup { group: "g".into() };
        assert_eq!(queue.send("a", delete).await, Err(CoordinatorError::Unknown));
    }

    #[tokio::test(start_paused = true)]
    async fn one_user_cannot_fill_the_queue_and_joins_take_no_slot() {
        let (queue, mut receiver) = Queue::<GroupMachine>::new();
        let mut parked = Vec::new();
        for _ in 0..2 * limits::GROUP_REQUESTS_MAX {
            let join = Request::Classic(ClassicRequest::Join(JoinGroup::default()));
            assert!(queue.send("a", join).now_or_never().is_none());
            parked.push(receiver.try_recv().expect("the coordinator gets it"));
            assert!(queue.send("a", Request::List).now_or_never().is_none(), "it is rejected");
            parked.extend(receiver.try_recv());
        }
        assert_eq!(parked.len() - 2 * limits::GROUP_REQUESTS_MAX, limits::GROUP_REQUESTS_MAX / 4 * 3);
        assert!(queue.send("b", Request::List).now_or_never().is_none() && receiver.try_recv().is_ok());
        assert_eq!(queue.send("a", Request::List).await, Err(CoordinatorError::Busy));
    }
}
