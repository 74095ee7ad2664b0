//! Messages that describe a principal, preview changes of access, and list or withdraw join tokens.

use quire_engine::controller::image::acls::Entry;
use quire_handlers::caller::Caller;
use quire_handlers::join::{self, ListedToken};
use quire_handlers::principals::preview::{self, PlannedChanges, Preview, RemainingGrant, UserAction};
use quire_handlers::principals::{self, PrincipalDescription};
use quire_node::tls::authority;
use quire_protocol::acl::AclBinding;
use quire_protocol::advice::Advice;
use quire_protocol::limits;
use quire_protocol::rpc::control::{
    self, DescribePrincipalResponse, JoinTokenDescription, ListJoinTokensResponse, PreviewAccessRequest,
    PreviewAccessResponse, WithdrawJoinTokenResponse,
};
use quire_services::audit::Protocol;
use quire_shard::error::{RequestError, Result};

use super::acl::{decode_acl, encode_acl, unknown_code_error};
use super::users::encode_user;

pub(super) async fn describe(caller: &Caller, name: &str) -> Result<DescribePrincipalResponse> {
    let PrincipalDescription { state, roles, bindings, omitted_permissions, mut connections } =
        principals::describe(caller, name).await?;
    let user = state.user.as_deref();

    let omitted = connections.rows.split_off(connections.rows.len().min(limits::ACCESS_ITEMS_AT_ONCE));
    connections.unreported.extend(omitted.iter().map(|row| row.broker));
    connections.unreported.sort();
    connections.unreported.dedup();
    let rows = connections.rows.into_iter().map(|row| control::OpenConnections {
        broker_id: row.broker.0,
        address: row.host.to_string(),
        protocol: if row.protocol == Protocol::Kafka { "kafka" } else { "native" }.to_owned(),
        credential: row.credential.name().to_owned(),
        issuer: row.issuer,
        count: row.count,
    });
    Ok(DescribePrincipalResponse {
        user: user.filter(|user| !user.is_reserved).map(encode_user),
        is_reserved: user.is_some_and(|user| user.is_reserved),
        old_password_until: user
            .and_then(|user| user.valid_old_password(authority::now()))
            .map(|old| old.valid_until.0),
        acls: roles.iter().map(encode_acl).collect(),
        bindings: bindings.iter().map(Into::into).collect(),
        omitted_permissions: omitted_permissions as u64,
        join_tokens: state.join_tokens.into_iter().map(encode_token).collect(),
        dead_letter_groups: state.dead_letter_groups,
        connections: rows.collect(),
        unreported_brokers: connections.unreported.iter().map(|broker| broker.0).collect(),
    })
}

pub(super) async fn preview(caller: &Caller, request: PreviewAccessRequest) -> Result<PreviewAccessResponse> {
    let mut changes = PlannedChanges::default();
    for (roles, bindings, is_added) in [
        (request.added_acls, request.added_bindings, true),
        (request.removed_acls, request.removed_bindings, false),
    ] {
        for role in roles {
            changes.roles.push((decode_acl(Some(role))?, is_added));
        }
        for entry in bindings {
            changes.bindings.push((AclBinding::try_from(entry).map_err(unknown_code_error)?, is_added));
        }
    }
    for user in request.users {
        let action = match user.action() {
            control::UserAction::Create => UserAction::Create,
            control::UserAction::AddCredential => UserAction::AddCredential,
            control::UserAction::ReplacePassword => UserAction::ReplacePassword,
            control::UserAction::EndOldPassword => UserAction::EndOldPassword,
            control::UserAction::Revoke => UserAction::Revoke,
            control::UserAction::Delete => UserAction::Delete,
            control::UserAction::None => {
                return Err(RequestError::invalid("the request names no change of the user"));
            }
        };
        changes.users.push((user.name, action));
    }
    changes.copies = request.copies.into_iter().map(|copy| (copy.from, copy.to)).collect();

    let Preview { mut warnings, openings, notes, remaining } = preview::preview(caller, changes).await?;
    let has_mapping_rules = !caller.context.settings.tls.external.principal_mapping_rules.is_empty();
    let opening_count = openings.len() as u32;
    warnings.extend(openings);

    let mut advice = Advice::default();
    let (warnings, notes) = (advice.add_all(warnings), advice.add_all(notes));
    let grants = remaining.into_iter().map(|grant| encode_remaining(grant, &mut advice)).collect();
    let remaining = Some(control::RemainingGrants { grants });
    Ok(PreviewAccessResponse {
        warnings,
        notes,
        has_mapping_rules,
        opening_count,
        remaining,
        advice: Some(advice),
    })
}

fn encode_remaining(
    RemainingGrant { sentence, entry, is_whole }: RemainingGrant,
    advice: &mut Advice,
) -> control::RemainingGrant {
    let role = entry.as_ref().and_then(Entry::acl);
    let stored = entry.filter(|entry| entry.role().is_none());
    control::RemainingGrant {
        sentence: advice.add(sentence),
        acl: role.as_ref().map(encode_acl),
        binding: stored.map(|entry| entry.binding().into()),
        is_whole,
    }
}

pub(super) fn list_join_tokens(caller: &Caller) -> Result<ListJoinTokensResponse> {
    Ok(ListJoinTokensResponse { tokens: join::list_tokens(caller)?.into_iter().map(encode_token).collect() })
}

pub(super) async fn withdraw_join_token(caller: &Caller, id: &str) -> Result<WithdrawJoinTokenResponse> {
    join::withdraw_token(caller, id).await.map(|()| WithdrawJoinTokenResponse {})
}

fn encode_token(ListedToken { id, token, is_suspended }: ListedToken) -> JoinTokenDescription {
    JoinTokenDescription {
        id,
        issuer: token.issuer.map(|issuer| issuer.principal.to_string()),
        expires_at: token.expires_at.0,
        used_by: token.redeemed.map(|(_, broker)| broker.0),
        is_suspended,
    }
}
