//! Keeps the names of a source's users closed. Without that, their copied permissions would go to tokens and outside certificates
//! that the source refuses.

use std::collections::BTreeSet;

use quire_client::Client;
use quire_client::access::{AccessChanges, UserAction};
use quire_command::advice;
use quire_command::failure::Failure;
use quire_command::output::{self, one_line};
use quire_engine::controller::check_user_name;
use quire_node::mirror_source::Source;
use quire_node::tls::mapping_rules::MappingRules;
use quire_protocol::CollectBTree;

use super::plan::{PlannedAcl, local_name};
use crate::quota::notes::BUILT_IN_USERS;

/// The source's users that this cluster treats differently.
#[derive(Default)]
pub(super) struct ClosedNames {
    /// Revoked in the source, and no user here.
    to_revoke: Vec<String>,
    /// Active in the source, and no user here.
    to_reserve: Vec<String>,
    /// Revoked in the source, and active here. An operator has created these, so only an operator revokes them.
    active_here: BTreeSet<String>,
}

impl ClosedNames {
    pub(super) async fn find(
        client: &Client,
        source: &Source,
        scram_users: &BTreeSet<String>,
        rules: Option<&MappingRules>,
    ) -> Result<ClosedNames, Failure> {
        let revocations = source.revocations().await.map_err(|error| Failure::failed(error.to_string()))?;
        // Kafka reports no revocations, and lists only its users with a password.
        let active = scram_users
            .iter()
            .filter(|name| check_user_name(name).is_ok() && !BUILT_IN_USERS.contains(&name.as_str()));
        let users = active.map(|name| (name.clone(), false)).chain(revocations).collect_map();

        let mut names = ClosedNames::default();
        let own = client
            .admin()
            .list_users()
            .await?
            .into_iter()
            .map(|user| (user.name.clone(), user.is_revoked()))
            .collect_map();
        for (name, is_revoked) in users {
            let name = local_name(&name, rules);
            match (is_revoked, own.get(&name)) {
                (true, None) => names.to_revoke.push(name),
                (true, Some(false)) => _ = names.active_here.insert(name),
                (false, None) => names.to_reserve.push(name),
                (true, Some(true)) | (false, Some(_)) => {}
            }
        }
        Ok(names)
    }

    /// Whether no revocation is missing.
    pub(super) fn is_empty(&self) -> bool {
        self.to_revoke.is_empty()
    }

    pub(super) fn withhold_grants(&self, plan: &mut [PlannedAcl]) {
        for planned in plan {
            if planned
                .entry
                .as_ref()
                .is_some_and(|entry| !entry.is_denial() && self.active_here.contains(&entry.principal))
            {
                planned.is_left_out = true;
                planned.notes = vec!["its user is revoked in the source, and not here".to_owned()];
            }
        }
    }

    pub(super) fn add_to(&self, changes: &mut AccessChanges) {
        changes.users.extend(self.to_revoke.iter().map(|name| (name.clone(), UserAction::Revoke)));
        changes.users.extend(self.to_reserve.iter().map(|name| (name.clone(), UserAction::Create)));
    }

    /// Prints the names that are revoked, and with `executes` closes all.
    pub(super) async fn close(&self, client: &Client, executes: bool) -> Result<(), Failure> {
        for name in &self.active_here {
            let revoke = advice!("user revoke {}", name);
            output::note(&format!(
                "warning: {} is revoked in the source, but can log in here: {revoke}",
                one_line(name)
            ));
        }
        for name in &self.to_revoke {
            if executes {
                client.admin().revoke_principal(name).await?;
            }
            let verb = if executes { "revoked" } else { "--execute revokes" };
            output::note(&format!("{verb} {}, as the source has", one_line(name)));
        }
        if self.to_reserve.is_empty() {
            return Ok(());
        }

        if executes {
            for name in &self.to_reserve {
                client.admin().reserve_user_name(name).await?;
            }
        }
        let verb = if executes { "reserved" } else { "--execute reserves" };
        let names = output::counted(self.to_reserve.len() as u64, "name");
        output::note(&format!(
            "{verb} {names} of the source's users, so that no outside certificate gets their permissions"
        ));
        Ok(())
    }
}
