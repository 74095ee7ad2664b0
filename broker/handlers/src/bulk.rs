//! Paces changes of many permissions or quotas, whose audit records would otherwise overflow their queue.

use quire_engine::controller::{Request, Response};
use quire_host::metadata_log::ProposeError;

use super::caller::Caller;
use super::topics;

/// A change of at most this many items does not wait, because it may be an urgent denial.
const UNPACED_ITEMS_MAX: usize = 64;

/// Proposes and records a change of this many items. A broker proposes one large change at a time.
pub(super) async fn propose(
    caller: &Caller,
    items: usize,
    request: Request,
) -> Result<Response, ProposeError> {
    if items <= UNPACED_ITEMS_MAX {
        return topics::propose(caller, request).await;
    }
    let _turn = caller.context.bulk_change.lock().await;
    if let Some(log) = &caller.context.features.audit {
        log.wait_for_room().await;
    }
    topics::propose(caller, request).await
}
