//! Reads schemas and their references through the HTTP interface of Confluent's Schema Registry.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fmt, io};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quire_base::http::{self, Method, Url, header};
use quire_base::tls::ClientConfig;
use quire_schema::{Format, Reference, Schema, SchemaId, limits};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::sync::OnceCell;

use super::RegistrySettings;
use crate::advice;
use crate::failure::{Failure, describe_io};
use crate::output;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A schema's text is escaped in the response.
const RESPONSE_BYTES_MAX: usize = 2 * limits::SCHEMA_BYTES_MAX;
const CONTEXT_BYTES_MAX: usize = 255;
/// The most contexts that are searched for another schema with the same id.
const CONTEXTS_MAX: usize = 16;
/// All characters except the unreserved ones of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Debug)]
pub(super) struct Registry {
    settings: RegistrySettings,
    urls: Vec<Url>,
    /// The index of the address that responded last.
    preferred: AtomicUsize,
    tls: Option<Arc<ClientConfig>>,
    /// Empty if the registry does not list them.
    contexts: OnceCell<Vec<String>>,
}

/// A schema's name in a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SchemaLookup {
    Id(SchemaId),
    /// Without a version, the latest.
    Subject {
        name: String,
        version: Option<u32>,
    },
}

pub(super) struct RegisteredSchema {
    pub schema: Schema,
    pub id: SchemaId,
    pub guid: Option<SchemaId>,
    /// Whether serializers must run rules, such as the encryption of fields.
    pub has_rules: bool,
    /// The length of its text, with references.
    pub text_bytes: usize,
    pub text: String,
    /// With its context, if the registry names one.
    pub subject: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum RegistryError {
    /// Requests for other schemas would fail too.
    #[error("{0}")]
    Outage(String),
    /// The registry may have this schema, but did not return it.
    #[error("{0}")]
    Refused(String),
    /// The schema does not exist, or is invalid.
    #[error("{0}")]
    NoSchema(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaResponse {
    schema: String,
    schema_type: Option<String>,
    /// With its context, such as `:.eu:orders-value`, unless that is the default.
    subject: Option<String>,
    id: Option<i64>,
    guid: Option<String>,
    references: Option<Vec<ReferenceResponse>>,
    rule_set: Option<RuleSetResponse>,
}

#[derive(Clone, PartialEq, Eq, Hash, Deserialize)]
struct ReferenceResponse {
    name: String,
    subject: String,
    /// -1 is the latest.
    version: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RuleSetResponse {
    domain_rules: Option<Vec<IgnoredAny>>,
    encoding_rules: Option<Vec<IgnoredAny>>,
}

impl Registry {
    /// Checks the settings without connecting.
    pub(super) fn new(settings: RegistrySettings) -> Result<Registry, Failure> {
        let urls = settings.urls().map_err(Failure::usage)?;
        let tls = settings.tls(&urls).map_err(Failure::usage)?;
        let has_login = settings.authorization().map_err(Failure::usage)?.is_some();
        if has_login && urls.iter().any(|url| !url.is_secure() && !url.is_loopback()) {
            output::note(
                "warning: the login to the schema registry is sent without encryption; use https://",
            );
        }
        Ok(Registry { settings, urls, preferred: AtomicUsize::new(0), tls, contexts: OnceCell::new() })
    }

    /// Each context of a registry has its own ids. `topic_subject` lets the registry choose the context of an id.
    pub(super) async fn fetch(
        &self,
        lookup: &SchemaLookup,
        topic_subject: Option<&str>,
    ) -> Result<RegisteredSchema, RegistryError> {
        let invalid = |why: String| RegistryError::NoSchema(format!("{lookup} cannot be used: {why}"));
        let topic_subject = topic_subject.filter(|_| matches!(lookup, SchemaLookup::Id(SchemaId::Id(_))));
        let root = match self.request(lookup, topic_subject).await {
            // A registry may search only that subject, and a record's schema can be under another. It may also refuse the parameter.
            Err(RegistryError::NoSchema(_) | RegistryError::Refused(_)) if topic_subject.is_some() => {
                self.request(lookup, None).await?
            }
            response => response?,
        };
        let mut pending = root.qualified_references(lookup);
        let mut text_bytes = root.schema.len();
        let mut seen = HashSet::new();
        let mut references = Vec::new();
        // Breadth first, so that a direct reference precedes another version of the same name.
        while !pending.is_empty() {
            for reference in std::mem::take(&mut pending) {
                if !seen.insert(reference.clone()) {
                    continue;
                }
                if seen.len() > limits::REFERENCES_MAX || text_bytes > limits::SCHEMA_BYTES_MAX {
                    let count = limits::REFERENCES_MAX;
                    let size = limits::SCHEMA_BYTES_MAX >> 20;
                    return Err(invalid(format!(
                        "it has more than {count} references, or more than {size} MiB with them"
                    )));
                }
                let version = u32::try_from(reference.version).ok();
                let referenced = SchemaLookup::Subject { name: reference.subject, version };
                let response = self.request(&referenced, None).await?;
                let further = response.qualified_references(&referenced);
                text_bytes += response.schema.len()
                    + further.iter().map(|it| 1 + it.name.len() + it.subject.len()).sum::<usize>();
                pending.extend(further);
                references.push(Reference { name: reference.name, text: response.schema });
            }
        }
        let schema = Format::from_registry(root.schema_type.as_deref())
            .and_then(|format| Schema::parse(format, &root.schema, &references))
            .map_err(|error| invalid(error.to_string()))?;
        let id = match (lookup, root.id.and_then(|id| u32::try_from(id).ok())) {
            (SchemaLookup::Id(id), _) => *id,
            (_, Some(id)) => SchemaId::Id(id),
            (_, None) => return Err(invalid("the registry's response has no id".into())),
        };
        let mut rules =
            root.rule_set.into_iter().flat_map(|set| [set.domain_rules, set.encoding_rules]).flatten();
        let has_rules = rules.any(|rules| !rules.is_empty());
        Ok(RegisteredSchema {
            schema,
            id,
            guid: root.guid.and_then(|guid| guid.parse().ok()),
            has_rules,
            text_bytes,
            text: root.schema,
            subject: root.subject,
        })
    }

    /// Returns a context that has another schema with this id, unless the topic's subject tells the two apart.
    pub(super) async fn find_other_context(
        &self,
        found: &RegisteredSchema,
        topic_subject: &str,
    ) -> Option<String> {
        let lookup = SchemaLookup::Id(found.id);
        let has_context = self.urls.iter().any(|url| url.target().contains("/contexts/"));
        if has_context || !matches!(found.id, SchemaId::Id(_)) {
            return None;
        }
        let list = || async { self.request_path("contexts", &lookup).await.unwrap_or_default() };
        let contexts = self.contexts.get_or_init(list).await;
        let is_topics = |subject: &Option<String>| {
            subject.as_deref().is_some_and(|it| it[context_of(it).map_or(0, str::len)..] == *topic_subject)
        };
        let used = found.subject.as_deref().and_then(context_of).map_or(".", |it| it.trim_matches(':'));
        for context in contexts.iter().filter(|it| *it != used).take(CONTEXTS_MAX) {
            match self.request(&lookup, Some(&format!(":{context}:"))).await {
                Ok(other)
                    if other.schema != found.text
                        && (is_topics(&other.subject) || !is_topics(&found.subject)) =>
                {
                    return Some(context.clone());
                }
                Err(RegistryError::Outage(_)) => break,
                _ => {}
            }
        }
        None
    }

    pub(super) async fn has_subject(&self, name: String) -> Result<bool, RegistryError> {
        match self.request(&SchemaLookup::Subject { name, version: None }, None).await {
            Ok(_) => Ok(true),
            Err(RegistryError::NoSchema(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn request(
        &self,
        lookup: &SchemaLookup,
        topic_subject: Option<&str>,
    ) -> Result<SchemaResponse, RegistryError> {
        let query =
            topic_subject.map(|subject| format!("?subject={}", utf8_percent_encode(subject, ESCAPED)));
        self.request_path(&(lookup.path() + &query.unwrap_or_default()), lookup).await
    }

    /// Tries each address once. Errors name `lookup`.
    async fn request_path<T: DeserializeOwned>(
        &self,
        path: &str,
        lookup: &SchemaLookup,
    ) -> Result<T, RegistryError> {
        let mut outages = Vec::new();
        let first = self.preferred.load(Ordering::Relaxed);
        for index in (first..self.urls.len()).chain(0..first) {
            let mut url = self.urls[index].clone();
            url.append_path(path);
            match self.request_at(url, lookup).await {
                Err(RegistryError::Outage(why)) => outages.push(why),
                response => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return response;
                }
            }
        }
        Err(RegistryError::Outage(outages.join("; ")))
    }

    async fn request_at<T: DeserializeOwned>(
        &self,
        url: Url,
        lookup: &SchemaLookup,
    ) -> Result<T, RegistryError> {
        let registry = format!("the schema registry at {}", url.authority());
        let outage = |what: &str| RegistryError::Outage(format!("{registry} {what}"));
        let mut request = url
            .request(Method::GET, self.tls.as_deref(), REQUEST_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            .header(header::ACCEPT, "application/vnd.schemaregistry.v1+json, application/json");
        if let Some(login) = self.settings.authorization().map_err(RegistryError::Outage)? {
            request = request.header(header::AUTHORIZATION, login);
        }
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::TimedOut => {
                outage(&format!("did not respond within {} s", REQUEST_TIMEOUT.as_secs()))
            }
            _ => outage(&describe_connection_error(&error)),
        };
        let response = http::send(request).await.map_err(failed)?;
        let status = response.status().as_u16();
        // The body of a 404 says whether the schema or the path is unknown.
        let body = match status {
            200 | 404 => match http::read_body(response, RESPONSE_BYTES_MAX).await {
                Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(failed(error)),
                body => body.unwrap_or_default(),
            },
            _ => Vec::new(),
        };
        match status {
            200 => serde_json::from_slice(&body).map_err(|_| {
                let size = RESPONSE_BYTES_MAX >> 20;
                RegistryError::Refused(format!(
                    "{registry} did not respond with a whole schema of at most {size} MiB: check its address"
                ))
            }),
            // Older registries have no route for GUIDs.
            404 if is_unknown_route(&body) && !matches!(lookup, SchemaLookup::Id(SchemaId::Guid(_))) => {
                Err(outage("has no such path (HTTP status 404): check its address"))
            }
            404 => Err(RegistryError::NoSchema(format!("{registry} has no {lookup}"))),
            401 => Err(outage(&format!(
                "needs a valid login (HTTP status 401): see '{}'",
                advice!("profile registry --help")
            ))),
            403 => Err(RegistryError::Refused(format!(
                "{registry} does not permit reading {lookup} (HTTP status 403)"
            ))),
            status @ 300..=399 => {
                Err(outage(&format!("redirects with HTTP status {status}: use the final address")))
            }
            status @ (408 | 429 | 502..=504) => {
                Err(outage(&format!("is unavailable (HTTP status {status})")))
            }
            status => Err(RegistryError::Refused(format!(
                "{registry} responds with HTTP status {status} for {lookup}"
            ))),
        }
    }
}

impl SchemaResponse {
    /// A reference that names no context is in the context of the schema that has it.
    fn qualified_references(&self, lookup: &SchemaLookup) -> Vec<ReferenceResponse> {
        let requested = match lookup {
            SchemaLookup::Subject { name, .. } => context_of(name),
            SchemaLookup::Id(_) => None,
        };
        let context = self.subject.as_deref().and_then(context_of).or(requested).unwrap_or_default();
        let mut references = self.references.clone().unwrap_or_default();
        for reference in references.iter_mut().filter(|it| context_of(&it.subject).is_none()) {
            reference.subject.insert_str(0, context);
        }
        references
    }
}

/// Returns `:.eu:` for `:.eu:orders-value`. The limit keeps a response from multiplying a long name by its references.
fn context_of(subject: &str) -> Option<&str> {
    let (name, _) = subject.strip_prefix(":.")?.split_once(':')?;
    (name.len() <= CONTEXT_BYTES_MAX).then(|| &subject[..name.len() + ":.:".len()])
}

/// Whether a response with status 404 lacks a registry's specific error code, such as 40403 for an unknown schema.
fn is_unknown_route(body: &[u8]) -> bool {
    let body: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    body["error_code"].as_u64().is_none_or(|code| code == 404)
}

fn describe_connection_error(error: &io::Error) -> String {
    let why = describe_io(error);
    let advice = match () {
        () if why.contains("UnknownIssuer") => {
            "; set QUIRE_SCHEMA_REGISTRY_AUTHORITY to its authority's PEM file"
        }
        () if why.contains("CertificateRequired") => {
            "; set QUIRE_SCHEMA_REGISTRY_CERTIFICATE and QUIRE_SCHEMA_REGISTRY_KEY"
        }
        () if why.contains("corrupt message") => "; if it has no TLS, use http://",
        () if error.kind() == io::ErrorKind::Unsupported => "; if it has TLS, use https://",
        () => "",
    };
    format!("cannot be reached: {why}{advice}")
}

impl SchemaLookup {
    fn path(&self) -> String {
        match self {
            SchemaLookup::Id(id @ SchemaId::Id(_)) => format!("schemas/ids/{id}"),
            SchemaLookup::Id(guid) => format!("schemas/guids/{guid}"),
            SchemaLookup::Subject { name, version: None } => {
                format!("subjects/{}/versions/latest", utf8_percent_encode(name, ESCAPED))
            }
            // Old records may refer to a version that was soft-deleted since.
            SchemaLookup::Subject { name, version: Some(version) } => {
                format!("subjects/{}/versions/{version}?deleted=true", utf8_percent_encode(name, ESCAPED))
            }
        }
    }
}

impl fmt::Display for SchemaLookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaLookup::Id(id) => write!(f, "schema {id}"),
            SchemaLookup::Subject { name, version: None } => write!(f, "subject {name:?}"),
            SchemaLookup::Subject { name, version: Some(version) } => {
                write!(f, "version {version} of subject {name:?}")
            }
        }
    }
}
