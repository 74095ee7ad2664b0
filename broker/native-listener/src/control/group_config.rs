//! Requests for the settings of groups.

use quire_engine::controller::ChangeGroupConfig;
use quire_engine::group_config::keys;
use quire_handlers::caller::Caller;
use quire_handlers::group_config;
use quire_protocol::ErrorCode;
use quire_protocol::rpc::control::{
    AlterGroupConfigRequest, AlterGroupConfigResponse, DescribeGroupConfigResponse, GroupSetting,
    ListGroupConfigsResponse,
};
use quire_shard::error::{RequestError, Result};

pub(super) fn list(caller: &Caller) -> ListGroupConfigsResponse {
    ListGroupConfigsResponse { groups: group_config::list(caller) }
}

pub(super) fn describe(caller: &Caller, group: &str) -> Result<DescribeGroupConfigResponse> {
    let image = caller.image();
    let settings = group_config::describe(caller, group)?.into_iter().map(|setting| GroupSetting {
        name: setting.key.name.to_owned(),
        value: setting.value,
        is_set: setting.is_set,
        has_effect: setting.key.effect.is_some(),
        is_automatic: image.automatic_settings(group).any(|name| name == setting.key.name),
    });
    Ok(DescribeGroupConfigResponse { settings: settings.collect() })
}

pub(super) async fn alter(
    caller: &Caller,
    request: AlterGroupConfigRequest,
) -> Result<AlterGroupConfigResponse> {
    let AlterGroupConfigRequest { group, set, unset } = request;
    // Kafka's protocol ignores the removal of a mistyped name. This one reports it.
    if let Some(why) = unset.iter().find_map(|name| keys::find(name).err()) {
        return Err(RequestError::new(ErrorCode::InvalidConfig, why));
    }
    group_config::change(caller, ChangeGroupConfig { group, set, unset, ..ChangeGroupConfig::default() })
        .await?;
    Ok(AlterGroupConfigResponse {})
}
