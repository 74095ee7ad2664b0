//! DescribeClientQuotas and AlterClientQuotas, on the quotas of `quire quota`.

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_client_quotas_request::{EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, alter_client_quotas_response as altered,
    describe_client_quotas_response as described,
};
use kafka_protocol::protocol::StrBytes;
use quire_engine::controller::access::quotas::check_change;
use quire_engine::controller::image::quotas::Quotas;
use quire_handlers::quotas;
use quire_protocol::quota::{QuotaChange, QuotaEntity, QuotaName, QuotaValue, QuotaValues};
use quire_protocol::{CollectBTree, limits};

use super::client::Client;
use super::errors::{self, Failure, SharedFailure};
use super::metadata::str_bytes;

const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;
const UNKNOWN_TYPE_TEXT: &str = "unknown entity type: expected user, client-id or ip";

/// An entity as a request names it: the name for each type, or `None` for the default.
type RequestedEntity = BTreeMap<StrBytes, Option<StrBytes>>;

/// Selects entities.
struct Filter {
    /// The types that an entity must have, each with the name that it must have. `None` matches every name and the default.
    parts: BTreeMap<StrBytes, Option<QuotaName>>,
    /// Whether entities with further types are left out.
    is_strict: bool,
}

pub(super) fn describe(
    client: &Client,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let entries = quotas::list(&client.caller).map_err(Failure::of_cluster).and_then(|quotas| {
        let filter = Filter::parse(request)?;
        let matching = filter.candidates(&quotas).filter(|(entity, _)| filter.matches(entity));
        Ok(matching.map(|(entity, values)| describe_entry(entity, values)).collect())
    });
    let response = DescribeClientQuotasResponse::default();
    match entries {
        Ok(entries) => response.with_entries(Some(entries)),
        Err(Failure { error_code, message }) => {
            response.with_error_code(error_code).with_error_message(Some(message.into())).with_entries(None)
        }
    }
}

/// Makes the valid changes, in slices. An entity with an invalid change keeps all its values.
pub(super) async fn alter(client: &Client, request: AlterClientQuotasRequest) -> AlterClientQuotasResponse {
    let entries = errors::reject_duplicates(request.entries, requested_entity);
    let results = match quotas::check_may_change(&client.caller).map_err(Failure::of_cluster) {
        Ok(()) => {
            let (mut rest, mut results) = (entries.into_iter(), Vec::new());
            while !rest.as_slice().is_empty() {
                let slice = rest.by_ref().take(limits::ACCESS_ITEMS_AT_ONCE).collect();
                results.extend(alter_entries(client, slice, request.validate_only).await);
            }
            results
        }
        Err(failure) => {
            let mut shared = SharedFailure(Some(failure));
            entries.into_iter().map(|(entity, _)| encode_result(entity, shared.code_and_message())).collect()
        }
    };
    AlterClientQuotasResponse::default().with_entries(results)
}

impl Filter {
    fn parse(request: DescribeClientQuotasRequest) -> Result<Filter, Failure> {
        let mut parts = BTreeMap::new();
        for ComponentData { entity_type, match_type, _match: name, .. } in request.components {
            match entity_type.as_str() {
                "user" | "client-id" | "ip" => {}
                "" => return Err(invalid(UNKNOWN_TYPE_TEXT)),
                _ => return Err(Failure::new(errors::UNSUPPORTED_VERSION, UNKNOWN_TYPE_TEXT)),
            }
            let name = match (match_type, name) {
                (MATCH_EXACT, Some(name)) => Some(name.as_str().into()),
                (MATCH_DEFAULT, None) => Some(QuotaName::Default),
                (MATCH_ANY, None) => None,
                _ => return Err(invalid("expected the match type 0 with a name, or 1 or 2 without one")),
            };
            if parts.insert(entity_type, name).is_some() {
                return Err(invalid("the filter has an entity type twice"));
            }
        }
        if parts.len() > 1 && parts.keys().any(|entity_type| entity_type.as_str() == "ip") {
            return Err(invalid("a filter for an IP address cannot also name a user or a client id"));
        }
        Ok(Filter { parts, is_strict: request.strict })
    }

    /// Returns the range of entries that can match: one entity's, one user's, or all.
    fn candidates<'a>(&self, quotas: &'a Quotas) -> impl Iterator<Item = (&'a QuotaEntity, &'a QuotaValues)> {
        let name =
            |entity_type: &'static str| self.parts.get(&StrBytes::from(entity_type)).cloned().flatten();
        let (user, is_exact) = (name("user"), self.is_strict && self.parts.values().all(Option::is_some));
        let mut first = QuotaEntity::new(user.clone(), name("client-id"));
        first.ip = name("ip");
        let of_user =
            quotas.entries_from(first).take_while(move |(entity, _)| user.is_none() || entity.user == user);
        of_user.take(if is_exact { 1 } else { usize::MAX })
    }

    fn matches(&self, entity: &QuotaEntity) -> bool {
        let has_part = |(wanted_type, wanted): (&StrBytes, &Option<QuotaName>)| {
            entity.parts().any(|(entity_type, name)| {
                entity_type == wanted_type.as_str() && wanted.as_ref().is_none_or(|wanted| wanted == name)
            })
        };
        self.parts.iter().all(has_part) && (!self.is_strict || entity.parts().count() == self.parts.len())
    }
}

fn describe_entry(entity: &QuotaEntity, values: &QuotaValues) -> described::EntryData {
    let parts = entity.parts().map(|(entity_type, name)| {
        described::EntityData::default()
            .with_entity_type(entity_type.into())
            .with_entity_name(name.as_str().map(str_bytes))
    });
    let values = values.iter().map(|(key, value)| {
        described::ValueData::default().with_key(str_bytes(key)).with_value(value.as_f64())
    });
    described::EntryData::default().with_entity(parts.collect()).with_values(values.collect())
}

async fn alter_entries(
    client: &Client,
    entries: Vec<(RequestedEntity, Result<EntryData, Failure>)>,
    validate_only: bool,
) -> Vec<altered::EntryData> {
    let (mut changes, mut failures) = (Vec::new(), Vec::new());
    for (entity, entry) in entries {
        let parsed = entry.and_then(|entry| parse_change(&entity, entry.ops));
        failures.push((entity, parsed.map(|change| changes.push(change)).err()));
    }
    let outcome = match validate_only {
        true => quotas::validate(&client.caller, changes),
        false => quotas::change(&client.caller, changes).await,
    };
    let mut shared = SharedFailure(outcome.err().map(Failure::of_cluster));
    let results = failures.into_iter().map(|(entity, failure)| match failure {
        Some(_) => encode_result(entity, Failure::code_and_message(failure)),
        None => encode_result(entity, shared.code_and_message()),
    });
    results.collect()
}

/// As in Kafka, the last name counts if a type occurs twice.
fn requested_entity(entry: &EntryData) -> RequestedEntity {
    entry.entity.iter().map(|part| (part.entity_type.clone(), part.entity_name.clone())).collect_map()
}

fn parse_change(entity: &RequestedEntity, operations: Vec<OpData>) -> Result<QuotaChange, Failure> {
    let mut change = QuotaChange::new(QuotaEntity::default());
    for (entity_type, name) in entity {
        let part = match entity_type.as_str() {
            "user" => &mut change.entity.user,
            "client-id" => &mut change.entity.client_id,
            "ip" => &mut change.entity.ip,
            _ => return Err(invalid(UNKNOWN_TYPE_TEXT)),
        };
        *part = Some(name.as_ref().map_or(QuotaName::Default, |name| name.as_str().into()));
    }
    for OpData { key, value, remove, .. } in operations {
        let is_new = match remove {
            true => change.unset.insert(key.to_string()),
            false => change.set.insert(key.to_string(), QuotaValue::new(value)).is_none(),
        };
        if !is_new {
            return Err(invalid("the entity has a key twice"));
        }
    }
    check_change(&change).map_err(|refusal| invalid(refusal.to_string()))?;
    Ok(change)
}

fn encode_result(entity: RequestedEntity, (code, message): (i16, Option<StrBytes>)) -> altered::EntryData {
    let parts = entity.into_iter().map(|(entity_type, name)| {
        altered::EntityData::default().with_entity_type(entity_type).with_entity_name(name)
    });
    altered::EntryData::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_entity(parts.collect())
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(errors::INVALID_REQUEST, message)
}
