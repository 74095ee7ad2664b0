//! Says which running clients a plan would cut off, to whom it would open records, and who needs the records that it deletes.

use quire_client::access::{AccessChanges, UserAction};
use quire_client::{Client, Error, Permissions};
use quire_command::failure::Failure;
use quire_command::needs::{self, Records, Removal};
use quire_command::topic::{growth, record_loss};
use quire_command::{access_preview, output};
use quire_protocol::acl::PermissionType;
use quire_protocol::{CollectBTree, limits};

use super::ApplyArgs;
use super::change::{Change, Request};
use crate::acl::spelling;
use crate::user::password;

/// The effects of a plan on access, each of which needs its own flag.
#[derive(Default)]
pub(super) struct AccessEffects {
    pub(super) cuts_off_clients: bool,
    pub(super) opens_unnamed_topics: bool,
}

/// Fails if a new permission names a certificate's subject, which no client of this cluster can have as its principal.
pub(super) async fn print(
    client: &Client,
    plan: &[Change],
    declared: &Permissions,
    args: &ApplyArgs,
) -> Result<AccessEffects, Failure> {
    let mut changes = AccessChanges::default();
    for Change { request, name, .. } in plan {
        match request {
            Request::CreateUser => changes.users.push((name.clone(), UserAction::Create)),
            Request::SetPassword => {
                changes.users.push((name.clone(), password::action_of(false, args.keep_old_password)))
            }
            Request::DeleteUser => changes.users.push((name.clone(), UserAction::Delete)),
            Request::AddRole(acl) => changes.added.acls.push(acl.clone()),
            Request::RemoveRole(acl) => changes.removed.acls.push(acl.clone()),
            Request::AddEntry(entry) => changes.added.bindings.push(entry.clone()),
            Request::RemoveEntry(entry) => changes.removed.bindings.push(entry.clone()),
            _ => {}
        }
    }

    let permissions: usize =
        [&changes.added, &changes.removed].iter().map(|list| list.acls.len() + list.bindings.len()).sum();
    let count = permissions + changes.users.len();
    if count == 0 {
        return Ok(AccessEffects::default());
    }
    let is_unchecked = count > limits::ACCESS_ITEMS_AT_ONCE;
    if is_unchecked {
        output::note(
            "warning: the effect on clients was not checked, because the plan has over 4,096 changes of users and permissions",
        );
        changes = AccessChanges::default();
    }
    let preview = access_preview::print(client, changes, args.dry_run).await;
    if !preview.has_mapping_rules {
        let mut added =
            plan.iter().filter(|change| matches!(change.request, Request::AddRole(_) | Request::AddEntry(_)));
        added.try_for_each(|change| spelling::check_plain_name(&change.name))?;
    }

    for grant in preview.remaining.iter().flatten() {
        let is_declared = grant.acl.as_ref().is_some_and(|acl| declared.acls.contains(acl))
            || grant.binding.as_ref().is_some_and(|entry| declared.bindings.contains(entry));
        if !is_declared {
            output::note(&format!("warning: {}", output::one_line(&grant.sentence)));
        }
    }

    // A preview that has failed has only its own warning.
    let is_unknown = is_unchecked || preview.remaining.is_none() && !preview.warnings.is_empty();
    let may_open = |change: &Change| match &change.request {
        Request::AddRole(_) => true,
        Request::AddEntry(entry) => entry.permission == PermissionType::Allow,
        Request::RemoveEntry(entry) => entry.permission == PermissionType::Deny,
        _ => false,
    };
    Ok(AccessEffects {
        cuts_off_clients: is_unchecked || preview.warns_of_more_than_openings(),
        opens_unnamed_topics: preview.opening_count > 0 || is_unknown && plan.iter().any(may_open),
    })
}

/// Marks the changes that move the keys of a compacted or indexed topic as losses, and returns their warnings.
pub(super) async fn mark_moved_keys(client: &Client, plan: &mut [Change]) -> Result<Vec<String>, Error> {
    let admin = client.admin();
    let mut warnings = Vec::new();
    for change in plan.iter_mut().filter(|change| matches!(change.request, Request::AlterTopic(_))) {
        let new = change.fields.iter().map(|field| (field.key.clone(), field.to.clone())).collect_map();
        let Some(partitions) = new.get("partitions").and_then(|count| count.as_ref()?.parse().ok()) else {
            continue;
        };
        let topic = admin.describe_topic_metadata(&change.name).await?;
        if let Some(warning) = growth::warning(&admin, &topic, partitions, &new).await {
            change.may_lose_data = true;
            warnings.push(warning);
        }
    }
    Ok(warnings)
}

/// Prints the records that the plan deletes, and who still needs them.
pub(super) async fn print_losses(client: &Client, plan: &[Change]) {
    let admin = client.admin();
    let mut deleted = Vec::new();
    for change in plan.iter().filter(|change| change.may_lose_data) {
        match change.request {
            Request::DeleteTopic => deleted.push(Records::all(&change.name)),
            Request::AlterTopic(_) => {
                // The alteration reports a topic that has gone since the plan was made.
                let Ok(topic) = admin.describe_topic_metadata(&change.name).await else { continue };
                let new =
                    change.fields.iter().map(|field| (field.key.clone(), field.to.clone())).collect_map();
                for warning in record_loss::list_warnings(&admin, &topic, &new).await {
                    output::note(&format!("warning: {warning}"));
                }
            }
            _ => {}
        }
    }
    needs::find(&admin, Removal::Deletion, &deleted).await.lines().iter().for_each(|line| output::note(line));
}
