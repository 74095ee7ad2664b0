//! DescribeAcls, CreateAcls and DeleteAcls. A role of `quire acl` is shown as the entries that it stands for.
//!
//! Deleting some entries of a role leaves the others as single entries. Entries for other types of principals and resources, and entries
//! with a host name, are stored and listed without effect. A filter compares hosts as text.

use std::collections::BTreeMap;

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};
use kafka_protocol::protocol::StrBytes;
use quire_engine::controller::check_acl_binding;
use quire_engine::controller::image::acls::AclFilter;
use quire_handlers::acl;
use quire_protocol::acl::{AclBinding, Operation, PatternType, PermissionType, ResourceType};
use quire_protocol::{CollectBTree, limits};

use super::client::Client;
use super::errors::{self, Failure, SharedFailure};
use super::metadata::str_bytes;

/// In a filter, the number that every resource type, pattern type, operation and permission type matches.
const ANY: i8 = 1;
/// In a filter, the pattern type that selects the entries that cover the filter's name.
const MATCH: i8 = 2;

/// Lists the matching entries, grouped by resource.
pub(super) fn describe(client: &Client, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type);
    let listed = acl::list(&client.caller).map_err(Failure::of_cluster);
    let (acls, filter) = match listed.and_then(|acls| Ok((acls, parse_filter(filter)?))) {
        Ok(found) => found,
        Err(Failure { error_code, message }) => {
            return DescribeAclsResponse::default()
                .with_error_code(error_code)
                .with_error_message(Some(message.into()));
        }
    };
    let mut resources = BTreeMap::<_, Vec<_>>::new();
    for entry in acls.matching(&filter) {
        let description = AclDescription::default()
            .with_principal(principal_of(entry))
            .with_host(str_bytes(&entry.host))
            .with_operation(entry.operation.code())
            .with_permission_type(entry.permission.code());
        resources
            .entry((entry.resource_type, entry.name.as_str(), entry.pattern_type))
            .or_default()
            .push(description);
    }
    let resources = resources.into_iter().map(|((resource_type, name, pattern_type), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(resource_type.code())
            .with_resource_name(str_bytes(name))
            .with_pattern_type(pattern_type.code())
            .with_acls(acls)
    });
    DescribeAclsResponse::default().with_resources(resources.collect())
}

/// Stores the valid entries, and returns one result for each entry.
pub(super) async fn create(client: &Client, request: CreateAclsRequest) -> CreateAclsResponse {
    let parsed: Vec<_> = request.creations.iter().map(parse_creation).collect();
    let valid = parsed.iter().flatten().cloned().collect_set();
    let failure = acl::add_bindings(&client.caller, valid).await.err().map(Failure::of_cluster);
    let is_denied = failure.as_ref().is_some_and(|it| it.error_code == errors::CLUSTER_AUTHORIZATION_FAILED);
    // Earlier slices of a large request stay stored.
    let stored = (failure.is_some() && !is_denied && parsed.len() > limits::ACCESS_ITEMS_AT_ONCE)
        .then(|| acl::list_to_change(&client.caller).ok())
        .flatten();
    let mut shared = SharedFailure(failure);
    let results = parsed.into_iter().map(|entry| {
        let (error_code, message) = match entry {
            Err(why) if !is_denied => (errors::INVALID_REQUEST, Some(why.into())),
            Ok(entry) if stored.as_ref().is_some_and(|acls| acls.has_binding(&entry)) => (errors::NONE, None),
            _ => shared.code_and_message(),
        };
        AclCreationResult::default().with_error_code(error_code).with_error_message(message)
    });
    CreateAclsResponse::default().with_results(results.collect())
}

/// Removes the entries that match any filter, and returns the matches of each filter.
pub(super) async fn delete(client: &Client, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let count = request.filters.len();
    let results = delete_matching(client, request.filters).await.unwrap_or_else(|failure| {
        let mut shared = SharedFailure(Some(failure));
        (0..count).map(|_| filter_result(shared.code_and_message())).collect()
    });
    DeleteAclsResponse::default().with_filter_results(results)
}

async fn delete_matching(
    client: &Client,
    filters: Vec<DeleteAclsFilter>,
) -> Result<Vec<DeleteAclsFilterResult>, Failure> {
    let acls = acl::list_to_delete(&client.caller).await.map_err(Failure::of_cluster)?;
    let too_many = |what: &str, max: usize| {
        Failure::new(
            errors::INVALID_REQUEST,
            format!("a request has at most {max} {what}: send fewer or narrower filters"),
        )
    };
    if filters.len() > limits::ACL_FILTERS_MAX {
        return Err(too_many("filters", limits::ACL_FILTERS_MAX));
    }
    let filters: Vec<_> = filters.into_iter().map(parse_filter).collect();
    let valid: Vec<_> = filters.iter().flatten().collect();
    let matches = acls
        .matching_each(&valid, limits::ACL_MATCHES_MAX)
        .ok_or_else(|| too_many("matches", limits::ACL_MATCHES_MAX))?;
    acl::delete_bindings(&client.caller, &matches.concat()).await.map_err(Failure::of_cluster)?;
    let mut matches = matches.into_iter();
    let results = filters.into_iter().map(|filter| {
        let matching = if filter.is_ok() { matches.next().unwrap_or_default() } else { Vec::new() };
        filter_result(Failure::code_and_message(filter.err()))
            .with_matching_acls(matching.into_iter().map(encode_match).collect())
    });
    Ok(results.collect())
}

fn filter_result((error_code, message): (i16, Option<StrBytes>)) -> DeleteAclsFilterResult {
    DeleteAclsFilterResult::default().with_error_code(error_code).with_error_message(message)
}

fn encode_match(entry: &AclBinding) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(entry.resource_type.code())
        .with_resource_name(str_bytes(&entry.name))
        .with_pattern_type(entry.pattern_type.code())
        .with_principal(principal_of(entry))
        .with_host(str_bytes(&entry.host))
        .with_operation(entry.operation.code())
        .with_permission_type(entry.permission.code())
}

/// Fails with the reason why the entry cannot be stored.
fn parse_creation(creation: &AclCreation) -> Result<AclBinding, String> {
    let resource_type = decode("resource type", creation.resource_type, ResourceType::from_code)?;
    let operation = decode("operation", creation.operation, Operation::from_code)?;
    let (principal_type, principal) =
        creation.principal.split_once(':').ok_or("write the principal as User:NAME")?;
    let mut entry = AclBinding::new(principal, operation, resource_type, creation.resource_name.as_str());
    entry.principal_type = principal_type.to_owned();
    entry.pattern_type = decode("pattern type", creation.resource_pattern_type, PatternType::from_code)?;
    entry.permission = decode("permission type", creation.permission_type, PermissionType::from_code)?;
    entry.host = creation.host.to_string();
    check_acl_binding(&entry).map_err(|refusal| refusal.to_string())?;
    Ok(entry)
}

fn decode<T>(field: &str, code: i8, from_code: fn(i8) -> Option<T>) -> Result<T, String> {
    from_code(code).ok_or_else(|| format!("an entry cannot have the {field} {code}: name a specific {field}"))
}

fn principal_of(entry: &AclBinding) -> StrBytes {
    format!("{}:{}", entry.principal_type, entry.principal).into()
}

fn parse_filter(filter: DeleteAclsFilter) -> Result<AclFilter, Failure> {
    fn decode_filter_code<T>(code: i8, from_code: fn(i8) -> Option<T>) -> Result<Option<T>, Failure> {
        match from_code(code) {
            None if code != ANY => Err(Failure::new(
                errors::INVALID_REQUEST,
                format!("the filter has the unknown code {code}: use ANY or a value that Kafka defines"),
            )),
            known => Ok(known),
        }
    }
    let is_by_coverage = filter.pattern_type_filter == MATCH;
    let pattern_type = if is_by_coverage { ANY } else { filter.pattern_type_filter };
    Ok(AclFilter {
        resource_type: decode_filter_code(filter.resource_type_filter, ResourceType::from_code)?,
        pattern_type: decode_filter_code(pattern_type, PatternType::from_code)?,
        name: filter.resource_name_filter.as_deref().map(str::to_owned),
        is_by_coverage,
        principal: filter.principal_filter.as_deref().map(str::to_owned),
        host: filter.host_filter.as_deref().map(str::to_owned),
        operation: decode_filter_code(filter.operation, Operation::from_code)?,
        permission: decode_filter_code(filter.permission_type, PermissionType::from_code)?,
    })
}
