//! One change of the cluster, and how it is shown.

use quire_client::acl::{AclBinding, Operation, ResourceType};
use quire_client::quota::QuotaChange;
use quire_client::{Acl, NewTopic, TopicAlteration};
use quire_command::cluster::users::{describe_acl, describe_binding};
use quire_command::output::{self, Palette};
use quire_command::topic::settings::format_value;
use serde::Serialize;

use crate::quota::{Kind, format_limit};

/// A change. It contains no password.
pub(super) struct Change {
    pub(super) request: Request,
    /// The topic, the group, the user, the permission's principal, or the quota's entity.
    pub(super) name: String,
    pub(super) fields: Vec<FieldChange>,
    pub(super) may_lose_data: bool,
}

pub(super) enum Request {
    CreateTopic(NewTopic),
    SetReplicas(u32),
    AlterTopic(TopicAlteration),
    DeleteTopic,
    CreateUser,
    SetPassword,
    DeleteUser,
    AddRole(Acl),
    RemoveRole(Acl),
    AddEntry(AclBinding),
    RemoveEntry(AclBinding),
    AlterQuota(Action, QuotaChange),
    /// Sets the change's fields, and unsets those without a new value.
    AlterGroup(Action),
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Create,
    Alter,
    Delete,
}

/// The order of a run. If a run stops halfway, no client has a permission that neither the old state nor the file gives it, and a
/// permission that is being replaced has no gap.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    AddDenials,
    CreateTopics,
    /// Before the grants, because the first fetch of a share group decides where it starts.
    SetGroups,
    SetQuotas,
    SetUsers,
    AddRoles,
    AddGrants,
    RemoveRoles,
    RemoveGrants,
    RemoveDenials,
    DeleteUsers,
    /// Late, because copying can take hours; before the settings, because `min.insync.replicas` depends on it.
    SetReplicas,
    AlterTopics,
    DeleteTopics,
}

#[derive(Serialize)]
pub(super) struct FieldChange {
    pub(super) key: String,
    pub(super) from: Option<String>,
    pub(super) to: Option<String>,
    /// Whether the topic loses its own value, and `to` is the default.
    #[serde(skip)]
    is_reset: bool,
}

#[derive(Serialize)]
pub(super) struct ChangeJson<'a> {
    action: Action,
    kind: &'static str,
    name: &'a str,
    fields: &'a [FieldChange],
    description: String,
    may_lose_data: bool,
    dry_run: bool,
}

impl FieldChange {
    pub(super) fn new<T: ToString>(key: &str, from: Option<T>, to: Option<T>) -> FieldChange {
        let [from, to] = [from, to].map(|value| value.as_ref().map(T::to_string));
        FieldChange { key: key.to_owned(), from, to, is_reset: false }
    }

    pub(super) fn reset(key: &str, from: Option<&str>, default: Option<&str>) -> FieldChange {
        FieldChange { is_reset: true, ..FieldChange::new(key, from, default) }
    }

    fn describe(&self) -> String {
        let key = &self.key;
        let with_unit = |value: &str| match Kind::ALL.into_iter().find(|kind| kind.name() == key) {
            Some(kind) => format_limit(kind, value.parse().ok()),
            None => format_value(key, value).unwrap_or_else(|| value.to_owned()),
        };
        match (&self.from, &self.to) {
            (Some(from), Some(to)) if self.is_reset && from == to => {
                format!("{key} {} -> the same by default", with_unit(from))
            }
            // Rounding would hide a small difference.
            (Some(from), Some(to)) if with_unit(from) == with_unit(to) => format!("{key} {from} -> {to}"),
            (Some(from), Some(to)) => format!("{key} {} -> {}", with_unit(from), with_unit(to)),
            (Some(from), None) => format!("{key} {} -> none", with_unit(from)),
            (None, Some(to)) => format!("{key} {}", with_unit(to)),
            (None, None) => format!("new {key}"),
        }
    }
}

impl Change {
    pub(super) fn new(name: &str, request: Request, fields: Vec<FieldChange>) -> Change {
        Change { request, name: name.to_owned(), fields, may_lose_data: false }
    }

    pub(super) fn step(&self) -> Step {
        self.classify().2
    }

    /// Returns the permissions that the change needs.
    pub(super) fn needs(&self) -> Vec<(Operation, ResourceType, &str)> {
        let on_topic = |operation| (operation, ResourceType::Topic, self.name.as_str());
        let on_cluster = |operation| vec![(operation, ResourceType::Cluster, AclBinding::CLUSTER_NAME)];
        let for_field = |field: &FieldChange| {
            if field.key == "partitions" { Operation::Alter } else { Operation::AlterConfigs }
        };
        match self.request {
            Request::CreateTopic(_) => vec![on_topic(Operation::Create)],
            Request::AlterTopic(_) => self.fields.iter().map(for_field).map(on_topic).collect(),
            Request::DeleteTopic => vec![on_topic(Operation::Delete)],
            Request::AlterQuota(..) => on_cluster(Operation::AlterConfigs),
            Request::AlterGroup(_) => {
                let named =
                    self.fields.iter().filter(|field| field.key == "errors.deadletterqueue.topic.name");
                let topics = named.filter_map(|field| field.to.as_deref()).filter(|topic| !topic.is_empty());
                let writes = topics.map(|topic| (Operation::Write, ResourceType::Topic, topic));
                writes.chain([(Operation::AlterConfigs, ResourceType::Group, self.name.as_str())]).collect()
            }
            _ => on_cluster(Operation::Alter),
        }
    }

    /// Formats `topic orders: partitions 3 -> 6`.
    pub(super) fn describe(&self) -> String {
        let (name, kind) = (&self.name, self.classify().1);
        let fields = Vec::from_iter(self.fields.iter().map(FieldChange::describe)).join(", ");
        match &self.request {
            Request::AddRole(acl) | Request::RemoveRole(acl) => {
                format!("{kind}: {name} may {}", describe_acl(acl))
            }
            Request::AddEntry(entry) | Request::RemoveEntry(entry) => {
                format!("{kind}: {name} may {}", describe_binding(entry))
            }
            Request::AlterQuota(..) => format!("{kind} for {name}: {fields}"),
            _ if fields.is_empty() => format!("{kind} {name}"),
            _ => format!("{kind} {name}: {fields}"),
        }
    }

    pub(super) fn line(&self, palette: Palette) -> String {
        let sign = match self.classify().0 {
            Action::Create => palette.good("+"),
            Action::Alter => palette.warning("~"),
            Action::Delete => palette.bad("-"),
        };
        let warning = if self.may_lose_data { palette.bad("   ! may lose records") } else { "".into() };
        format!("{sign} {}{warning}\n", output::one_line(&self.describe()))
    }

    pub(super) fn json(&self, dry_run: bool) -> ChangeJson<'_> {
        let ((action, kind, _), Change { name, fields, may_lose_data, .. }) = (self.classify(), self);
        ChangeJson {
            action,
            kind,
            name,
            fields,
            description: self.describe(),
            may_lose_data: *may_lose_data,
            dry_run,
        }
    }

    fn classify(&self) -> (Action, &'static str, Step) {
        use Action::{Alter, Create, Delete};
        match &self.request {
            Request::CreateTopic(_) => (Create, "topic", Step::CreateTopics),
            Request::SetReplicas(_) => (Alter, "topic", Step::SetReplicas),
            Request::AlterTopic(_) => (Alter, "topic", Step::AlterTopics),
            Request::DeleteTopic => (Delete, "topic", Step::DeleteTopics),
            Request::CreateUser => (Create, "user", Step::SetUsers),
            Request::SetPassword => (Alter, "user", Step::SetUsers),
            Request::DeleteUser => (Delete, "user", Step::DeleteUsers),
            Request::AddRole(_) => (Create, "permission", Step::AddRoles),
            Request::RemoveRole(_) => (Delete, "permission", Step::RemoveRoles),
            Request::AddEntry(entry) if entry.is_denial() => (Create, "permission", Step::AddDenials),
            Request::AddEntry(_) => (Create, "permission", Step::AddGrants),
            Request::RemoveEntry(entry) if entry.is_denial() => (Delete, "permission", Step::RemoveDenials),
            Request::RemoveEntry(_) => (Delete, "permission", Step::RemoveGrants),
            Request::AlterQuota(action, _) => (*action, "quota", Step::SetQuotas),
            Request::AlterGroup(action) => (*action, "group", Step::SetGroups),
        }
    }
}
