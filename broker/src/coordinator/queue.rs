//! The request queue of one coordinator. Users share the places in it, so that the requests of one do not make it refuse those of others.

use std::sync::Arc;

use quire_engine::group::classic::request::ClassicRequest;
use quire_engine::group::description::GroupPosition;
use quire_engine::group::request::{Commit, ResetOffsets};
use quire_engine::group::{GroupRefusal, Request, Response};
use quire_protocol::limits;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::budget::{Budget, Held};

/// A commit takes another place for so many bytes: all places together fill the appends that may wait.
const PLACE_BYTES: usize =
    limits::GROUP_QUEUED_APPENDS_MAX * limits::GROUP_APPEND_BYTES / limits::GROUP_REQUESTS_MAX;
/// The record of an offset without its texts, approximately (bytes).
const OFFSET_BYTES: usize = 48;

/// A message to a coordinator.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all are requests, which a box would cost an allocation each"
)]
pub(super) enum Ask {
    Request { request: Request, answer: Reply },
    Positions(oneshot::Sender<Vec<GroupPosition>>),
}

/// Where a request is answered. It keeps its places until then, also if its client has left.
pub(super) struct Reply {
    sender: oneshot::Sender<Result<Response, GroupRefusal>>,
    _places: Option<Held>,
}

/// The sending side.
#[derive(Clone)]
pub(super) struct Queue {
    pub(super) asks: mpsc::Sender<Ask>,
    places: Arc<Budget>,
}

impl Reply {
    pub(super) fn send(self, result: Result<Response, GroupRefusal>) {
        let _ = self.sender.send(result);
    }
}

impl Queue {
    pub(super) fn new() -> (Queue, mpsc::Receiver<Ask>) {
        let (asks, asked) = mpsc::channel(limits::GROUP_REQUESTS_MAX);
        (Queue { asks, places: Budget::new(limits::GROUP_REQUESTS_MAX, 1) }, asked)
    }

    /// Waits for a place of this user, and then for the answer.
    pub(super) async fn ask(&self, principal: &str, request: Request) -> Result<Response, GroupRefusal> {
        let places = match places(&request) {
            Some(count) => {
                let account = self.places.account(principal);
                let taken = timeout(limits::GROUP_ANSWER_TIME_MAX, account.take(count)).await;
                Some(taken.map_err(|_| GroupRefusal::Busy)?)
            }
            None => None,
        };
        let (sender, answered) = oneshot::channel();
        let (patience, answer) = (request.patience(), Reply { sender, _places: places });
        self.asks.try_send(Ask::Request { request, answer }).map_err(|refused| match refused {
            TrySendError::Full(_) => GroupRefusal::Busy,
            // The coordinator is restarting.
            TrySendError::Closed(_) => GroupRefusal::Loading,
        })?;
        match timeout(patience, answered).await {
            Ok(Ok(answer)) => answer,
            // It ended without an answer: the partition is not held here any more, or the broker is stopping.
            Ok(Err(_)) => Err(GroupRefusal::NotCoordinator),
            Err(_) => Err(GroupRefusal::Unknown),
        }
    }
}

/// `None` for a request that waits for other members. It is parked outside the queue, and its member takes room of the group.
fn places(request: &Request) -> Option<usize> {
    match request {
        Request::Classic(ClassicRequest::Join(_) | ClassicRequest::Sync(_)) => None,
        Request::Commit(Commit { group, offsets, .. })
        | Request::ResetOffsets(ResetOffsets { group, offsets, .. }) => {
            let bytes = offsets.iter().map(|offset| OFFSET_BYTES + group.len() + offset.metadata.len());
            Some(1 + bytes.sum::<usize>() / PLACE_BYTES)
        }
        _ => Some(1),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use quire_engine::group::classic::request::JoinGroup;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_user_does_not_fill_the_queue_and_parked_joins_take_no_place() {
        let (queue, mut asked) = Queue::new();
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
