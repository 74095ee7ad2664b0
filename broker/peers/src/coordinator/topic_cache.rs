//! Derives the coordinators' view of the topics from the metadata, once for all of them.

use std::sync::{Arc, Mutex};

use quire_engine::controller::Image;
use quire_engine::group::Topics;
use quire_host::metadata_log::Metadata;

#[derive(Default)]
pub struct TopicCache(Mutex<(Arc<Image>, Arc<Topics>)>);

impl TopicCache {
    pub(super) fn latest(&self, metadata: &dyn Metadata) -> Arc<Topics> {
        let mut cached = self.0.lock().expect("the lock is not poisoned");
        // The image is read under the lock, so that the cache never goes back.
        let ((earlier, topics), image) = (&mut *cached, metadata.image());
        if !Arc::ptr_eq(earlier, &image) {
            Arc::make_mut(topics).update(earlier, &image);
            *earlier = image;
        }
        Arc::clone(topics)
    }
}
