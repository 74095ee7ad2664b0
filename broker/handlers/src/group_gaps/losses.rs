//! Shows the losses of this broker's groups in its status and its metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_engine::controller::Image;
use quire_engine::group::Groups;
use quire_node::findings::{Finding, list_first};
use quire_node::health_checks::Check;
use quire_protocol::{Timestamp, command, sentence};

use crate::context::Context;

/// The most groups that one broker's status names.
const GROUPS_MAX: usize = 100;

/// A group's losses that no operator has dismissed.
pub struct LostRecords {
    pub group: Arc<str>,
    /// The lost offsets of each topic, by name.
    pub topics: BTreeMap<Arc<str>, u64>,
    /// When the latest loss was stored.
    pub at: Timestamp,
}

/// A finding about a group's losses.
pub struct LossFinding {
    pub finding: Finding,
    /// `None` if the reader of the status may not describe the group or its topics.
    pub group: Option<Arc<str>>,
    pub at: Timestamp,
}

/// Returns the losses of the groups that this broker coordinates, sorted by group. Those of deleted topics are left out.
pub async fn lost_records(context: &Context, image: &Image) -> Vec<LostRecords> {
    let mut all = Vec::new();
    for group in context.features.coordinators.inspect_all(Groups::open_losses).await {
        let mut lost = LostRecords { group: group.group, topics: BTreeMap::new(), at: Timestamp::NONE };
        for (id, loss) in group.losses {
            let Some(topic) = image.topic(id.topic) else { continue };
            let records = lost.topics.entry(Arc::clone(&topic.name)).or_default();
            *records = records.saturating_add(loss.records);
            lost.at = lost.at.max(loss.at);
        }
        if !lost.topics.is_empty() {
            all.push(lost);
        }
    }
    all.sort_unstable_by(|a, b| a.group.cmp(&b.group));
    all
}

/// Returns a finding for each of the first groups. Its texts name only what is `visible`.
pub fn findings(all: &[LostRecords], is_visible: impl Fn(&str, Option<&str>) -> bool) -> Vec<LossFinding> {
    let describe = |LostRecords { group, topics, at }: &LostRecords| {
        let visible = Vec::from_iter(
            topics.keys().filter(|topic| is_visible(topic, Some(group))).map(ToString::to_string),
        );
        let (summary, detail) = match visible.is_empty() {
            true => (
                "a group has lost records".to_owned(),
                "an administrator's status names the group and the topic".into(),
            ),
            false => (
                format!("group {group:?} has lost records of {}", list_first(&visible)),
                sentence!(
                    "see which ones: {}; once you have dealt with them: {}",
                    command!("group explain {}", group),
                    command!("group dismiss {}", group)
                ),
            ),
        };
        let finding = Finding { summary, detail, check: Check::GroupLostRecords };
        LossFinding { finding, group: (!visible.is_empty()).then(|| Arc::clone(group)), at: *at }
    };
    all.iter().take(GROUPS_MAX).map(describe).collect()
}
