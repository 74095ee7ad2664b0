//! Client quotas. As in Kafka, changing them needs AlterConfigs on the cluster, and listing them DescribeConfigs.

use std::sync::Arc;

use quire_engine::controller::image::quotas::Quotas;
use quire_engine::controller::{Image, Request};
use quire_protocol::quota::{self, QuotaChange};
use quire_shard::error::Result;

use super::access::{self, Operation, Resource};
use super::caller::Caller;
use super::{bulk, topics};

/// Makes all changes, or none.
pub async fn change(caller: &Caller, changes: Vec<QuotaChange>) -> Result<()> {
    check_may_change(caller)?;
    bulk::propose(caller, changes.len(), Request::ChangeQuotas(changes.clone())).await?;
    for QuotaChange { entity, set, unset, .. } in changes {
        let set = quota::encode_values(&set);
        tracing::info!(%entity, ?set, ?unset, by = caller.principal, "quota changed");
    }
    Ok(())
}

/// Returns the error that [`change`] would return, and changes nothing.
pub fn validate(caller: &Caller, changes: Vec<QuotaChange>) -> Result<()> {
    check_may_change(caller)?;
    topics::decide_on_copy(&caller.context, Request::ChangeQuotas(changes)).map(drop)
}

pub fn list(caller: &Caller) -> Result<Arc<Quotas>> {
    check_may_list(caller).map(|()| Arc::clone(caller.image().quotas()))
}

/// Returns the metadata to a caller that may see the quotas of this user. Every client may see its own.
pub fn image_for(caller: &Caller, user: &str) -> Result<Arc<Image>> {
    if user != caller.principal {
        check_may_list(caller)?;
    }
    Ok(caller.image())
}

pub fn check_may_change(caller: &Caller) -> Result<()> {
    access::authorize(caller, Operation::AlterConfigs, Resource::Cluster)
}

fn check_may_list(caller: &Caller) -> Result<()> {
    access::authorize(caller, Operation::DescribeConfigs, Resource::Cluster)
}
