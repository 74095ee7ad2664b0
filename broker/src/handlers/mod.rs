//! Request handlers: each authorizes, routes and responds. They take a [`caller::Caller`] and plain values,
//! and are independent of transports and message formats.

mod access;
pub(crate) mod acl;
pub(crate) mod audit;
pub(crate) mod authority;
pub(crate) mod authorized;
pub(crate) mod broker_config;
pub(crate) mod caller;
pub(crate) mod cluster;
pub(crate) mod consumer_group;
pub(crate) mod context;
pub(crate) mod defaults;
pub(crate) mod describe;
pub(crate) mod elections;
pub(crate) mod fetch;
pub(crate) mod groups;
pub(crate) mod hanging_transactions;
mod holes;
pub(crate) mod internal_topics;
pub(crate) mod join;
pub(crate) mod keys;
pub(crate) mod login;
pub(crate) mod offsets;
pub(crate) mod produce;
pub(crate) mod producer_ids;
pub(crate) mod quotas;
pub(crate) mod reading;
pub(crate) mod resources;
pub(crate) mod status;
pub(crate) mod throttle;
pub(crate) mod topic_pattern;
pub(crate) mod topics;
pub(crate) mod transactional_offsets;
pub(crate) mod transactions;
pub(crate) mod trim;
pub(crate) mod users;
pub(crate) mod validation;
