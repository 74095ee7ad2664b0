//! Reads a cluster's state, and sends the planned changes.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use quire_client::acl::AclBinding;
use quire_client::{Client, Error, User};
use quire_command::cluster::users::describe_binding;
use quire_command::failure::{Exit, Failure};
use quire_command::output;
use quire_command::topic::replicas::ReplicaPlan;
use quire_protocol::{CollectBTree, limits};

use super::change::{Change, Request, Step};
use super::declaration::{Declaration, DeclaredGroup};
use super::plan::{ClusterState, GroupState, Prune, UserState};
use crate::group::config::{OFFSET_RESET, warn_of_late_offset_reset};

/// Concurrent changes share a sync of the metadata log. More would only wait in the broker's queue.
const REQUESTS_AT_ONCE: usize = 8;

/// Why a run stopped.
pub(super) struct RunError {
    pub(super) failure: Failure,
    /// Whether `--wait` starts another run.
    pub(super) is_temporary: bool,
}

impl From<Failure> for RunError {
    fn from(failure: Failure) -> RunError {
        RunError { is_temporary: failure.exit() == Exit::Unreachable, failure }
    }
}

impl From<Error> for RunError {
    fn from(error: Error) -> RunError {
        RunError { is_temporary: error.is_retriable() || error.is_unreachable(), failure: error.into() }
    }
}

/// Reads only the parts that the run concerns, so that a file with topics alone needs no administrator.
pub(super) async fn read_state(
    client: &Client,
    declared: &Declaration,
    prune: &[Prune],
) -> Result<ClusterState, Error> {
    let admin = client.admin();
    let mut state = ClusterState { principal: client.principal().to_string(), ..ClusterState::default() };
    if !declared.topics.is_empty() || prune.contains(&Prune::Topics) {
        state.brokers = admin.describe_cluster().await?.brokers.len() as u32;
        state.defaults = admin.topic_defaults().await?.values;
        state.topics = admin
            .describe_all_topics()
            .await?
            .into_iter()
            .map(|topic| (topic.name.clone(), topic))
            .collect_map();
    }
    let has_principals = declared.principals().next().is_some() || !declared.users.is_empty();
    if has_principals || prune.contains(&Prune::Permissions) {
        state.permissions = admin.list_permissions().await?;
    }
    if !declared.quotas.is_empty() || prune.contains(&Prune::Quotas) {
        state.quotas =
            admin.list_quotas().await?.into_iter().map(|entry| (entry.entity, entry.values)).collect_map();
    }
    if has_principals || !declared.quotas.is_empty() || prune.contains(&Prune::Users) {
        state.users = read_users(client, declared).await?;
    }
    let groups = stream::iter(&declared.groups).map(|(name, wanted)| read_group(client, name, wanted));
    state.groups = groups.buffered(REQUESTS_AT_ONCE).try_collect().await?;
    Ok(state)
}

/// Fails if the caller lacks a permission for one of the changes.
pub(super) async fn check_allowed(client: &Client, changes: &[Change]) -> Result<(), RunError> {
    let principal = &client.principal().to_string();
    let needed = changes.iter().flat_map(Change::needs).collect_set();
    let checks = stream::iter(needed).map(|(operation, resource_type, name)| async move {
        let check = client.admin().check_acl(principal, operation, resource_type, name).await?;
        if check.is_allowed {
            return Ok(());
        }
        let refused = describe_binding(&AclBinding::new(principal, operation, resource_type, name).denied());
        let what = format!("{principal} may {refused}");
        Err(RunError::from(Failure::Error { exit: Exit::Refused, what, hints: vec![check.reason] }))
    });
    checks.buffered(REQUESTS_AT_ONCE).try_collect().await
}

/// Makes the changes, and reports each one that was made. After an error it starts no more requests, but awaits those under way.
pub(super) async fn execute(
    client: &Client,
    declared: &Declaration,
    changes: &[Change],
    keep_old_password: Option<Duration>,
    mut report: impl FnMut(&Change),
) -> Result<(), RunError> {
    for step in changes.chunk_by(|a, b| a.step() == b.step()) {
        let (batch_len, at_once) = match step[0].step() {
            Step::AddDenials | Step::AddGrants | Step::RemoveGrants | Step::RemoveDenials => {
                (limits::ACCESS_ITEMS_AT_ONCE, 1)
            }
            // A placement depends on the loads that the one before leaves.
            Step::SetReplicas => (1, 1),
            _ => (1, REQUESTS_AT_ONCE),
        };
        let (has_failed, mut outcome) = (Cell::new(false), Ok(()));
        let batches = stream::iter(step.chunks(batch_len).take_while(|_| !has_failed.get()));
        let mut responses = batches
            .map(|batch| async move { (batch, send(client, declared, batch, keep_old_password).await) })
            .buffered(at_once);
        while let Some((batch, response)) = responses.next().await {
            match response {
                Ok(()) => batch.iter().for_each(&mut report),
                Err(_) if has_failed.get() => {}
                Err(error) => {
                    has_failed.set(true);
                    let about = if batch.len() == 1 {
                        batch[0].describe()
                    } else {
                        format!("{} permissions", batch.len())
                    };
                    outcome = Err(RunError { failure: error.failure.context(&about), ..error });
                }
            }
        }
        outcome?;
    }
    Ok(())
}

async fn read_group(
    client: &Client,
    name: &str,
    wanted: &DeclaredGroup,
) -> Result<(String, GroupState), Error> {
    let settings = client.admin().group_config(name).await?;
    let changes_start = settings.iter().any(|it| {
        it.name == OFFSET_RESET && wanted.config.get(OFFSET_RESET).is_some_and(|value| *value != it.value)
    });
    let late_offset_reset = if changes_start { warn_of_late_offset_reset(client, name).await } else { None };
    // The settings that a group got at its creation are its defaults, so pruning must leave them.
    let chosen = settings.into_iter().filter(|it| it.is_set && !it.is_automatic);
    let overrides = chosen.map(|it| (it.name, it.value)).collect_map();
    Ok((name.to_owned(), GroupState { overrides, late_offset_reset }))
}

async fn read_users(client: &Client, declared: &Declaration) -> Result<BTreeMap<String, UserState>, Error> {
    let admin = &client.admin();
    let read = |user: User| async move {
        let state = match declared.users.get(&user.name) {
            _ if user.expires_at.is_none() && !user.has_password => UserState::Revoked,
            Some(Some(password))
                if user.has_password && admin.is_password(&user.name, &password.text).await? =>
            {
                UserState::HasDeclaredPassword
            }
            _ => UserState::Active,
        };
        Ok((user.name, state))
    };
    stream::iter(admin.list_users().await?).map(read).buffered(REQUESTS_AT_ONCE).try_collect().await
}

/// Sends one change, or several entries of permissions.
async fn send(
    client: &Client,
    declared: &Declaration,
    batch: &[Change],
    keep_old_password: Option<Duration>,
) -> Result<(), RunError> {
    let (admin, Change { name, request, fields, .. }) = (client.admin(), &batch[0]);
    let entries = Vec::from_iter(batch.iter().filter_map(|change| match &change.request {
        Request::AddEntry(entry) | Request::RemoveEntry(entry) => Some(entry.clone()),
        _ => None,
    }));
    match request {
        Request::CreateTopic(topic) => drop(admin.create_topic(topic.clone()).await?),
        Request::SetReplicas(replicas) => {
            let plan =
                ReplicaPlan::new(client, &admin.describe_topic_metadata(name).await?, *replicas as usize)
                    .await?;
            plan.apply(client, |step| output::note(&format!("topic {name}: {step}"))).await?;
        }
        Request::AlterTopic(alteration) => drop(admin.alter_topic(alteration.clone()).await?),
        Request::DeleteTopic => admin.delete_topic(name).await?,
        Request::CreateUser | Request::SetPassword => {
            if matches!(request, Request::CreateUser) {
                // The profile has the only copy of its key, so its certificate can never be used.
                drop(admin.create_user(name).await?);
            }
            if let Some(Some(password)) = declared.users.get(name) {
                password.store(client, name, keep_old_password).await?;
            }
        }
        Request::DeleteUser => admin.delete_user(name).await?,
        Request::AddRole(acl) => admin.add_acl(acl.clone()).await?,
        Request::RemoveRole(acl) => admin.remove_acl(acl.clone()).await?,
        Request::AddEntry(_) => admin.add_acl_bindings(&entries).await?,
        Request::RemoveEntry(_) => admin.remove_acl_bindings(&entries).await?,
        Request::AlterQuota(_, change) => admin.alter_quota(change).await?,
        Request::AlterGroup(_) => {
            let set = Vec::from_iter(fields.iter().filter_map(|it| Some((it.key.clone(), it.to.clone()?))));
            let unset = Vec::from_iter(fields.iter().filter(|it| it.to.is_none()).map(|it| it.key.clone()));
            admin.alter_group_config(name, set, unset).await?;
        }
    }
    Ok(())
}
