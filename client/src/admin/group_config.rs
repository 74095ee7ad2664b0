//! The settings of groups, such as `share.auto.offset.reset`.

use quire_protocol::CollectBTree;
use quire_protocol::rpc::control::{self, request, response};

use super::{Admin, unexpected_response};
use crate::error::Error;

/// One setting of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupSetting {
    /// Kafka's name of the setting.
    pub name: String,
    /// The effective value.
    pub value: String,
    /// Whether the value was set for this group. Otherwise it is the default.
    pub is_set: bool,
    /// False for a setting of Kafka that is only stored and shown.
    pub has_effect: bool,
    /// Whether a share group got the value when it was created. Deleting the group removes such a setting.
    pub is_automatic: bool,
}

impl Admin {
    /// Returns every setting of a group, sorted by name. The group need not exist.
    ///
    /// # Errors
    /// If the client lacks `describe-configs` on the group, or the request fails.
    pub async fn group_config(&self, group: &str) -> Result<Vec<GroupSetting>, Error> {
        let request = control::DescribeGroupConfigRequest { group: group.to_owned() };
        let (answer, _) = ask!(self, "describe group settings", DescribeGroupConfig, request);
        let settings = answer.settings.into_iter().map(|setting| {
            let control::GroupSetting { name, value, is_set, has_effect, is_automatic } = setting;
            GroupSetting { name, value, is_set, has_effect, is_automatic }
        });
        Ok(settings.collect())
    }

    /// Sets some settings of a group, and returns others to their defaults, all at once. The group need not exist, and its deletion
    /// leaves the settings.
    ///
    /// # Errors
    /// If a name or a value is wrong, the client lacks `alter-configs` on the group or `write` on the dead-letter topic that it names,
    /// or the request fails.
    pub async fn alter_group_config(
        &self,
        group: &str,
        set: impl IntoIterator<Item = (String, String)>,
        unset: impl IntoIterator<Item = String>,
    ) -> Result<(), Error> {
        let (set, unset) = (set.into_iter().collect_map(), unset.into_iter().collect());
        let request = control::AlterGroupConfigRequest { group: group.to_owned(), set, unset };
        ask!(self, "alter group settings", AlterGroupConfig, request);
        Ok(())
    }

    /// Lists the groups for which a setting is set, as far as the client may see them.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn list_configured_groups(&self) -> Result<Vec<String>, Error> {
        let request = control::ListGroupConfigsRequest {};
        Ok(ask!(self, "list group settings", ListGroupConfigs, request).0.groups)
    }
}
