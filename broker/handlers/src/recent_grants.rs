//! Remembers the permissions that one connection has used under the current metadata image.
//!
//! Kafka's clients name their topics in every request, and a search of the ACLs costs more than the rest of a small request's checks.
//! An image never changes, so a grant holds for exactly as long as its image is the current one. Refusals are not remembered.

use std::sync::{Arc, Mutex, Weak};

use quire_engine::controller::Image;
use quire_protocol::TopicId;
use quire_protocol::acl::Operation;
use quire_protocol::sync::lock;

/// The list is searched linearly. A connection's further grants are decided for each request.
const GRANTS_MAX: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Grant {
    WriteSomeTopic,
    OnTopic(Operation, TopicId),
}

#[derive(Default)]
pub(crate) struct RecentGrants(Mutex<GrantsOfImage>);

#[derive(Default)]
struct GrantsOfImage {
    /// Only its address is compared, which the weak reference keeps from being reused.
    image: Weak<Image>,
    grants: Vec<Grant>,
}

impl RecentGrants {
    /// Returns whether the connection has the grant. The result of `decide` must depend only on the image and the grant.
    pub(crate) fn check(&self, image: &Arc<Image>, grant: Grant, decide: impl FnOnce() -> bool) -> bool {
        let mut known = lock(&self.0);
        if !std::ptr::eq(known.image.as_ptr(), Arc::as_ptr(image)) {
            known.image = Arc::downgrade(image);
            known.grants.clear();
        }
        if known.grants.contains(&grant) {
            return true;
        }

        let is_granted = decide();
        if is_granted && known.grants.len() < GRANTS_MAX {
            known.grants.push(grant);
        }
        is_granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_holds_only_for_its_image_operation_and_topic() {
        let grants = RecentGrants::default();
        let mut image = Arc::new(Image::default());
        let write = Grant::OnTopic(Operation::Write, TopicId([1; 16]));
        assert!(!grants.check(&image, write, || false));
        assert!(grants.check(&image, write, || true), "a refusal is decided again");
        assert!(grants.check(&image, write, || panic!("the grant is remembered")));

        let read = Grant::OnTopic(Operation::Read, TopicId([1; 16]));
        let other_topic = Grant::OnTopic(Operation::Write, TopicId([2; 16]));
        for other in [read, other_topic, Grant::WriteSomeTopic] {
            assert!(!grants.check(&image, other, || false), "{other:?}");
        }

        // Even the only owner of an image cannot change it at the same address.
        Arc::make_mut(&mut image);
        assert!(!grants.check(&image, write, || false));
    }
}
