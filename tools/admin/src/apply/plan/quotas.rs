//! Plans the changes of quotas.

use quire_client::quota::{QuotaChange, QuotaEntity, QuotaName};

use super::{Planner, Prune};
use crate::apply::change::{Action, Change, FieldChange, Request};
use crate::apply::declaration::QUOTA_KEYS;
use crate::apply::fields::with_keys_for_flags;
use crate::quota::{Kind, notes};

impl Planner<'_> {
    pub(super) fn plan_quotas(&mut self) {
        let (declared, stored) = (&self.declared.quotas, &self.cluster.quotas);
        for entity in declared.keys() {
            self.plan_quota(entity, if stored.contains_key(entity) { Action::Alter } else { Action::Create });
        }
        for entity in stored.keys().filter(|entity| !declared.contains_key(entity)) {
            self.plan_quota(entity, Action::Delete);
        }
    }

    /// Leaves the values without effect that Kafka's tools have set, because a file cannot declare them.
    fn plan_quota(&mut self, entity: &QuotaEntity, action: Action) {
        let values =
            [self.cluster.quotas.get(entity), self.declared.quotas.get(entity).map(|change| &change.set)];
        let (mut change, mut fields, mut warnings) =
            (QuotaChange::new(entity.clone()), Vec::new(), Vec::new());
        for kind in Kind::ALL {
            let [from, to] = values.map(|values| Some(values?.get(kind.quota().key())?.limit()));
            change = match to {
                _ if from == to => continue,
                Some(limit) => {
                    warnings.extend(notes::about_limit(entity, kind, limit, &[]));
                    change.set(kind.quota(), limit)
                }
                None if self.prune.contains(&Prune::Quotas) => change.unset(kind.quota()),
                None => continue,
            };
            fields.push(FieldChange::new(kind.name(), from, to));
        }
        if fields.is_empty() {
            return;
        }
        if action == Action::Create {
            let is_known =
                entity.user.as_ref().and_then(QuotaName::as_str).map(|name| self.is_known_user(name));
            warnings.extend(notes::about_names(entity, is_known));
        }
        let about = |warning| format!("quota for {entity}: {}", with_keys_for_flags(warning, QUOTA_KEYS));
        self.plan.warnings.extend(warnings.into_iter().map(about));
        self.plan.changes.push(Change::new(&entity.to_string(), Request::AlterQuota(action, change), fields));
    }
}
