//! Plans the changes of groups' settings.

use quire_engine::group_config::check_timing;

use super::{GroupState, Planner, Prune};
use crate::apply::change::{Action, Change, FieldChange, Request};
use crate::apply::declaration::DeclaredGroup;
use crate::apply::document::Problem;

impl Planner<'_> {
    pub(super) fn plan_groups(&mut self) {
        let (declared, cluster) = (self.declared, self.cluster);
        for (name, wanted) in &declared.groups {
            self.plan_group(name, wanted, cluster.groups.get(name).unwrap_or(&GroupState::default()));
        }
    }

    fn plan_group(&mut self, name: &str, wanted: &DeclaredGroup, stored: &GroupState) {
        let before = &stored.overrides;
        let mut after = before.clone();
        if self.prune.contains(&Prune::Settings) {
            // Without these settings the group would drop its failed jobs, so only an explicit change removes them.
            after.retain(|key, _| key.starts_with("errors.deadletterqueue."));
        }
        after.extend(wanted.config.clone());
        if let Err(why) = check_timing(&after) {
            return self.plan.problems.push(Problem { at: wanted.at, what: format!("group {name}: {why}") });
        }
        let keys = after.keys().chain(before.keys().filter(|key| !after.contains_key(*key)));
        let fields = keys.map(|key| FieldChange::new(key, before.get(key), after.get(key)));
        let fields = Vec::from_iter(fields.filter(|field| field.from != field.to));
        if fields.is_empty() {
            return;
        }
        self.plan
            .warnings
            .extend(stored.late_offset_reset.iter().map(|warning| format!("group {name}: {warning}")));
        let action = if before.is_empty() { Action::Create } else { Action::Alter };
        self.plan.changes.push(Change::new(name, Request::AlterGroup(action), fields));
    }
}
