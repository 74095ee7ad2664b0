//! Pages of the lists of permissions, quotas and users.

use quire_protocol::limits;

/// Returns a page, and the first item of the next one. The limit 0 asks for the largest page.
pub(super) fn take_page<T>(mut items: impl Iterator<Item = T>, limit: u32) -> (Vec<T>, Option<T>) {
    let max = limits::ACCESS_ITEMS_AT_ONCE;
    let page = items.by_ref().take(if limit == 0 { max } else { max.min(limit as usize) }).collect();
    (page, items.next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_bounded() {
        let max = limits::ACCESS_ITEMS_AT_ONCE;
        assert_eq!(take_page(0..3, 2), (vec![0, 1], Some(2)));
        assert_eq!([u32::MAX, 0].map(|limit| take_page(0..=max, limit).1), [Some(max); 2]);
    }
}
