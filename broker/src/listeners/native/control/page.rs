//! Pages of the lists of permissions, quotas and users.

use quire_protocol::{ErrorCode, limits};
use quire_shard::error::{RequestError, Result};

/// Returns a page, and the first item of the next one. A client with the limit 0 reads only one page, so it gets all items or an error.
pub(super) fn take_page<T>(
    mut items: impl Iterator<Item = T>,
    limit: u32,
    what: &str,
) -> Result<(Vec<T>, Option<T>)> {
    let max = limits::ACCESS_ITEMS_AT_ONCE;
    let page = items.by_ref().take(if limit == 0 { max } else { max.min(limit as usize) }).collect();
    match items.next() {
        Some(_) if limit == 0 => Err(old_client_error(&format!("more than {max} {what}"))),
        next => Ok((page, next)),
    }
}

pub(super) fn old_client_error(what: &str) -> RequestError {
    RequestError::new(
        ErrorCode::NotPossible,
        format!("the cluster has {what}, which this client cannot list: upgrade the client"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_bounded_and_a_client_without_pages_gets_no_partial_list() {
        let max = limits::ACCESS_ITEMS_AT_ONCE;
        let page =
            |items, limit| take_page(0..items, limit, "users").ok().map(|(page, next)| (page.len(), next));
        assert_eq!(page(3, 2), Some((2, Some(2))));
        assert_eq!(page(max + 1, u32::MAX), Some((max, Some(max))));
        assert_eq!([page(max, 0), page(max + 1, 0)], [Some((max, None)), None]);
    }
}
