//! Checks a source's groups, permissions, users and quotas.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quire_client::acl::{AclBinding, Operation, ResourceType};
use quire_command::advice;
use quire_command::cluster::users::{describe_binding, principal_of};
use quire_engine::controller::image::acls::Acl;
use quire_node::mirror_source::{ResponseError, Source, SourceError, SourceMetadata};
use quire_node::tls::mapping_rules::MappingRules;
use quire_protocol::command;
use quire_protocol::{CollectBTree, group_name};

use super::findings::{Findings, Level, Subject};
use crate::mirror::acls::no_authorizer_note;
use crate::mirror::acls::plan::plan_acls;
use crate::mirror::sources::{is_group_refused, is_share_group};

/// A coordinator that has just started or moved lists its groups a moment later.
const LOADING_TIME_MAX: Duration = Duration::from_secs(30);
const LOADING_PAUSE: Duration = Duration::from_millis(500);

pub(super) async fn check_groups(source: &Source, metadata: &SourceMetadata, findings: &mut Findings) {
    let started = Instant::now();
    let is_loading = |error: &SourceError| error.code() == Some(ResponseError::CoordinatorLoadInProgress);
    let mut listed = source.groups(metadata).await;
    while listed.failures.iter().any(is_loading) && started.elapsed() < LOADING_TIME_MAX {
        tokio::time::sleep(LOADING_PAUSE).await;
        listed = source.groups(metadata).await;
    }
    for error in &listed.failures {
        findings.add(Level::Problem, Subject::Groups, error);
    }
    if source.hides_groups(metadata).await {
        let message = "the user's permission Describe does not cover every group: the source may hide some, \
            and their offsets are not copied";
        findings.add(Level::Warning, Subject::Groups, message);
    }
    let (share_groups, groups): (Vec<_>, Vec<_>) = listed.groups.into_iter().partition(is_share_group);
    for group in share_groups {
        let message =
            "share groups continue at their oldest unfinished record, so they may get finished ones again";
        findings.add_for(&group.name, Level::Warning, Subject::Groups, message);
    }
    let mut copied = 0;
    for (group, offsets) in groups.iter().zip(source.group_offsets(&groups).await) {
        let mut add = |level, message: &str| findings.add_for(&group.name, level, Subject::Groups, message);
        match (offsets, group_name::check_len(&group.name)) {
            (Err(error), _) if is_group_refused(&error) => {
                add(
                    Level::Warning,
                    "the user lacks the permission Describe on these groups, so their offsets are not copied",
                );
            }
            (Err(error), _) => add(Level::Problem, &error.to_string()),
            (Ok(offsets), _)
                if !offsets.iter().any(|offset| metadata.topics.contains_key(&*offset.topic)) => {}
            (Ok(_), Err(error)) => add(Level::Warning, &format!("these groups do not carry over: {error}")),
            (Ok(_), Ok(())) => {
                copied += 1;
                if group.protocol_type == "streams" {
                    add(Level::Warning, "these Kafka Streams applications need group.protocol=classic here");
                }
            }
        }
    }
    findings.passed(Subject::Groups, "read the offsets of", copied, "group");
}

/// Returns the source's users, by the names that they would have here.
pub(super) async fn check_permissions(
    source: &Source,
    rules: Option<&MappingRules>,
    findings: &mut Findings,
) -> BTreeSet<String> {
    let users =
        source.scram_users().await.map_err(|error| add_unknown(findings, Subject::Users, "Describe", &error));
    let mut users = users.unwrap_or_default().into_keys().collect_set();
    let acls =
        source.acls().await.map_err(|error| add_unknown(findings, Subject::Permissions, "Describe", &error));
    let (own, mut copied) = (source.settings().user(), 0);
    for planned in plan_acls(&acls.unwrap_or_default(), &users, rules) {
        let Some(entry) = planned.entry.filter(|_| !planned.is_left_out) else {
            let message = format!("an entry does not carry over: {}", planned.notes.concat());
            findings.add_for(&planned.source_principal, Level::Warning, Subject::Permissions, message);
            continue;
        };
        // The user of a client certificate is not known here.
        let may_apply = own.is_none_or(|own| [own, AclBinding::WILDCARD].contains(&entry.principal.as_str()));
        let hides = entry.resource_type == ResourceType::Topic
            && matches!(entry.operation, Operation::Describe | Operation::All);
        if entry.is_denial() && may_apply && hides {
            let denial = format!("{} may {}", principal_of(&entry), describe_binding(&entry));
            findings.add_for(
                &denial,
                Level::Warning,
                Subject::Topics,
                "these denials may hide topics from the mirror",
            );
        }
        copied += 1;
        users.extend((!entry.is_denial()).then_some(entry.principal));
    }
    findings.passed(
        Subject::Permissions,
        &format!("{} would copy", command!("mirror acls")),
        copied,
        "permission",
    );
    users.retain(|user| {
        ![Some(AclBinding::WILDCARD), Some(Acl::ADMINISTRATOR), own].contains(&Some(user.as_str()))
    });
    users
}

pub(super) async fn check_quotas(source: &Source, findings: &mut Findings) {
    let quotas = source
        .quotas()
        .await
        .map_err(|error| add_unknown(findings, Subject::Quotas, "DescribeConfigs", &error));
    for quota in quotas.unwrap_or_default() {
        let entity = quota
            .entity
            .iter()
            .map(|(kind, name)| format!("{kind}={}", name.as_deref().unwrap_or("<default>")));
        let words =
            Vec::from_iter(entity.chain(quota.values.iter().map(|(name, value)| format!("{name}={value}"))));
        findings.add_for(
            &words.join(" "),
            Level::Warning,
            Subject::Quotas,
            format!("quotas do not carry over: see {}", advice!("quota set")),
        );
    }
}

/// Reports the failure of a request that needs `operation` on the cluster. Copying works without it.
fn add_unknown(findings: &mut Findings, subject: Subject, operation: &str, error: &SourceError) {
    let message = match error.code() {
        Some(ResponseError::SecurityDisabled) => no_authorizer_note(),
        Some(ResponseError::ClusterAuthorizationFailed) => {
            format!("not listed: the user lacks the permission {operation} on the cluster")
        }
        _ => format!("not listed: {error}"),
    };
    findings.add(Level::Warning, subject, message);
}
