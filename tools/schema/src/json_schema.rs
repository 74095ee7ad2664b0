//! JSON Schema. Encoding validates a value; decoding only checks that it is JSON, so readers never compile a registry's schema.

use std::cell::{Cell, OnceCell, RefCell};
use std::cmp::Ordering;
use std::error::Error;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use boon::{
    CompileError, Compiler, Draft, ErrorKind, InstanceToken, SchemaIndex, Schemas, UrlLoader, ValidationError,
};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde_json::{Number, Value};

use crate::decimal::Decimal;
use crate::error::excerpt;
use crate::files::Files;
use crate::json::Json;
use crate::large_bounds::{self, LargeBounds};
use crate::limits::{DEPTH_MAX, VALIDATION_TIME_MAX};
use crate::row::Column;
use crate::spreadsheet::Numbers;
use crate::wire::utf8;
use crate::{DataError, Reference, SchemaError, json};

/// The characters of a file's path that have another meaning in a URL.
const ESCAPED_IN_PATH: &AsciiSet = &CONTROLS.add(b'%').add(b'#').add(b'?');

/// The base of a registry's schema, against which a relative `$ref` is resolved.
const REGISTRY_URL: &str = "registry:///";

/// The keywords that apply another schema to the same value. boon recurses for each, and has no limit of its own.
const APPLICATORS: [&str; 12] = [
    "$ref",
    "$dynamicRef",
    "$recursiveRef",
    "allOf",
    "anyOf",
    "oneOf",
    "not",
    "if",
    "then",
    "else",
    "dependencies",
    "dependentSchemas",
];
const STACK_BYTES_PER_CALL: usize = 16 << 10;
const CALLS_ON_CALLERS_STACK: usize = 64;
const CALLS_MAX: usize = 100_000;
/// Only references let boon apply one subschema to one value repeatedly. Each use of a reference can double that work.
const REFERENCES: [&str; 3] = ["$ref", "$dynamicRef", "$recursiveRef"];
const REFERENCE_USES_WITHOUT_TIMER: usize = 16;

pub(crate) struct JsonSchema {
    root: Value,
    references: Vec<(String, Value)>,
    validator: OnceLock<Result<Validator, SchemaError>>,
}

impl JsonSchema {
    pub fn parse(text: &str, references: &[&Reference]) -> Result<Self, SchemaError> {
        let parse = |Reference { name, text }: &Reference| {
            Ok((name.clone(), document(text).map_err(|error| error.within(format!("reference {name}")))?))
        };
        let references = references.iter().copied().map(parse).collect::<Result<_, SchemaError>>()?;
        Ok(Self { root: document(text)?, references, validator: OnceLock::new() })
    }

    pub fn load(text: &str, files: Files) -> Result<Self, SchemaError> {
        let root = document(text)?;
        // Any object is a valid JSON Schema, so a file of data would accept every record.
        let mut keywords = APPLICATORS.iter().chain(&[
            "$schema",
            "type",
            "properties",
            "required",
            "items",
            "enum",
            "const",
        ]);
        if !keywords.any(|keyword| root.get(keyword).is_some()) {
            return Err(SchemaError::new(
                "this JSON is not a schema: it has neither \"type\" nor \"$schema\"",
            ));
        }
        let path = utf8_percent_encode(&files.root.to_string_lossy(), ESCAPED_IN_PATH).to_string();
        let validator = Validator::compile(&format!("file://{path}"), &root, Source::Files(files))?;
        Ok(Self { root, references: Vec::new(), validator: Ok(validator).into() })
    }

    pub fn title(&self) -> Option<&str> {
        self.root.get("title")?.as_str()
    }

    pub fn column(&self, name: &str) -> Option<Column> {
        let properties =
            self.alternatives(&self.root).into_iter().filter_map(|schema| schema["properties"].get(name));
        let column = |schema: &Value| {
            let (kinds, values) =
                (one_or_many(schema.get("type")), one_or_many(schema.get("enum").or(schema.get("const"))));
            (kinds.len() + values.len() > 0).then(|| Column {
                takes_text: kinds.contains(&"string".into()) || values.iter().any(Value::is_string),
                takes_null: kinds.contains(&"null".into()) || values.contains(&Value::Null),
                numbers: match () {
                    () if kinds.contains(&"number".into()) => Numbers::Floating,
                    () if kinds.contains(&"integer".into()) => Numbers::Exact,
                    () => Numbers::None,
                },
            })
        };
        properties.flat_map(|property| self.alternatives(property)).filter_map(column).reduce(Column::or)
    }

    /// A schema and the first of those that it combines or refers to, in the same document or as a registry's reference.
    fn alternatives<'a>(&'a self, schema: &'a Value) -> Vec<&'a Value> {
        let mut found = vec![schema];
        for index in 0..DEPTH_MAX {
            let Some(&next) = found.get(index) else { break };
            found.extend(
                ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|keyword| one_or_many(next.get(keyword))),
            );
            found.extend(next["$ref"].as_str().and_then(|target| {
                match target.split_once('#').unwrap_or((target, "")) {
                    ("", pointer) => self.root.pointer(pointer),
                    (file, pointer) => {
                        self.references.iter().find(|(name, _)| name == file)?.1.pointer(pointer)
                    }
                }
            }));
        }
        found
    }

    pub fn encode(&self, text: &str) -> Result<Vec<u8>, DataError> {
        self.encode_within(text, VALIDATION_TIME_MAX)
    }

    pub fn encode_within(&self, text: &str, time_max: Duration) -> Result<Vec<u8>, DataError> {
        let compile =
            || Validator::compile(REGISTRY_URL, &self.root, Source::References(self.references.clone()));
        let validator = self.validator.get_or_init(compile).as_ref();
        validator
            .map_err(|error| DataError::new(format!("the schema cannot check records: {error}")))?
            .validate(text, time_max)?;
        Ok(json::tokens(text).collect::<String>().into_bytes())
    }
}

/// Removes white space and needless escapes, so that a search finds `é` where the writer put `\u00e9`.
pub(crate) fn decode(payload: &[u8]) -> Result<String, DataError> {
    let text = utf8(payload)?;
    json::check(text, DEPTH_MAX)?;
    let mut compact = String::with_capacity(text.len());
    for token in json::tokens(text) {
        match token.contains('\\').then(|| serde_json::from_str::<Value>(token)) {
            Some(Ok(string)) => compact.push_str(&string.to_string()),
            _ => compact.push_str(token),
        }
    }
    Ok(compact)
}

struct Validator {
    schemas: Arc<Schemas>,
    index: SchemaIndex,
    counts: Counts,
    large_bounds: LargeBounds,
}

/// A value as it was written, with the digits that boon's copy may lack.
#[derive(Default)]
struct Written {
    text: String,
    /// Only an error at a large number needs the tree.
    tree: OnceCell<Option<Json>>,
}

/// The uses of the keywords that make boon recurse, in a schema and its references.
#[derive(Clone, Copy, Default)]
struct Counts {
    applicators: usize,
    references: usize,
}

impl Validator {
    fn compile(url: &str, root: &Value, source: Source) -> Result<Self, SchemaError> {
        let compile = || {
            let counts = Rc::new(Cell::new(Counts::default().with(root)));
            let large_bounds = Rc::new(RefCell::new(LargeBounds::default()));
            large_bounds.borrow_mut().add(root);
            let (mut compiler, mut schemas) = (Compiler::new(), Schemas::new());
            compiler.set_default_draft(Draft::V7);
            compiler.use_loader(Box::new(Loader {
                source,
                counts: counts.clone(),
                large_bounds: large_bounds.clone(),
            }));
            compiler
                .add_resource(url, root.clone())
                .map_err(|error| format!("{error:#}").replace(REGISTRY_URL, ""))?;
            match compiler.compile(url, &mut schemas) {
                Ok(index) => Ok(Self {
                    schemas: schemas.into(),
                    index,
                    counts: counts.get(),
                    large_bounds: large_bounds.take(),
                }),
                Err(CompileError::ValidationError { src, .. }) => {
                    Err(format!("the JSON Schema is not valid: {}", explain(&src, &Written::default())))
                }
                Err(error) => Err(format!("{error:#}").replace(REGISTRY_URL, "")),
            }
        };
        // The schema itself is validated against its draft, with a few calls for each level.
        with_stack(16 * DEPTH_MAX, compile).map_err(SchemaError::new)?.map_err(SchemaError)
    }

    fn validate(&self, text: &str, time_max: Duration) -> Result<(), DataError> {
        let Counts { applicators, references } = self.counts;
        let levels = json::check(text, DEPTH_MAX)? + 1;
        // boon stops at a cycle, so it passes each applicator at most once for each level of the value.
        let calls = (applicators + 1) * levels;
        if calls > CALLS_MAX {
            return Err(DataError::new(format!(
                "the value is nested too deeply for a schema with {applicators} subschemas"
            )));
        }
        let separated = self.large_bounds.separate(text);
        let value: Value =
            serde_json::from_str(separated.as_deref().unwrap_or(text)).map_err(DataError::new)?;
        let written = Written { text: text.to_owned(), tree: OnceCell::new() };
        let schemas = Arc::clone(&self.schemas);
        let index = self.index;
        let validate = move || match schemas.validate(&value, index) {
            Err(error) if is_violation(&error, &written) => Err(explain(&error, &written)),
            _ => Ok(()),
        };
        if calls <= CALLS_ON_CALLERS_STACK && references * levels <= REFERENCE_USES_WITHOUT_TIMER {
            return validate();
        }

        // boon cannot be interrupted. A late thread runs on until the command exits with this error.
        let (sender, receiver) = mpsc::sync_channel(1);
        thread_for(calls).spawn(move || sender.send(validate())).map_err(DataError::new)?;
        receiver.recv_timeout(time_max).map_err(|error| match error {
            RecvTimeoutError::Timeout => DataError::new(format!(
                "validation takes more than {time_max:?}: the schema's nested references and alternatives multiply its work"
            )),
            RecvTimeoutError::Disconnected => DataError::new("the JSON Schema validator failed"),
        })?
    }
}

/// Replaces boon's own loader, which reads any file that a `$ref` names.
struct Loader {
    source: Source,
    counts: Rc<Cell<Counts>>,
    large_bounds: Rc<RefCell<LargeBounds>>,
}

enum Source {
    References(Vec<(String, Value)>),
    Files(Files),
}

impl UrlLoader for Loader {
    fn load(&self, url: &str) -> Result<Value, Box<dyn Error>> {
        let url = percent_decode_str(url).decode_utf8_lossy();
        let schema = match &self.source {
            Source::References(references) => {
                let is_named = |(name, schema): &&(String, Value)| {
                    let name =
                        percent_decode_str(name.split('#').next().unwrap_or_default()).decode_utf8_lossy();
                    name == url
                        || schema["$id"] == *url
                        || url.ends_with(&format!("/{}", name.trim_start_matches(['.', '/'])))
                };
                let found = references.iter().filter(is_named).max_by_key(|(name, _)| name.len());
                found.ok_or("it is not among the schema's references")?.1.clone()
            }
            Source::Files(files) => {
                let exact = url.strip_prefix("file://").map(PathBuf::from).filter(|path| path.is_file());
                let mut ends = url.match_indices('/').map(|(at, _)| url[at..].trim_start_matches('/'));
                let path = exact.or_else(|| ends.find_map(|end| files.find(end)));
                document(&files.read_text(
                    &path.ok_or("no such file is beside the schema, and URLs are never fetched")?,
                )?)?
            }
        };
        self.counts.update(|counts| counts.with(&schema));
        self.large_bounds.borrow_mut().add(&schema);
        Ok(schema)
    }
}

fn document(text: &str) -> Result<Value, SchemaError> {
    json::check(text, DEPTH_MAX).map_err(SchemaError::new)?;
    serde_json::from_str(text).map_err(SchemaError::new)
}

fn one_or_many(value: Option<&Value>) -> &[Value] {
    match value {
        Some(Value::Array(items)) => items,
        Some(one) => std::slice::from_ref(one),
        None => &[],
    }
}

impl Counts {
    /// Adds the keywords of a schema.
    fn with(mut self, schema: &Value) -> Counts {
        match schema {
            Value::Array(items) => items.iter().fold(self, Counts::with),
            Value::Object(members) => {
                let applies = APPLICATORS.iter().any(|keyword| members.contains_key(*keyword));
                // A draft's own schema is built into boon, and adds a few calls of its own.
                let is_draft = schema["$ref"].as_str().is_some_and(|url| url.contains("json-schema.org"));
                self.applicators += usize::from(applies) + 8 * usize::from(is_draft);
                self.references +=
                    REFERENCES.iter().filter(|keyword| members.contains_key(**keyword)).count();
                members.values().fold(self, Counts::with)
            }
            _ => self,
        }
    }
}

impl Written {
    /// Returns the digits of the number that boon has rejected as `got`.
    fn number(&self, error: &ValidationError<'_, '_>, got: &Number) -> String {
        let written =
            if large_bounds::may_be_inexact(got) { self.at(&error.instance_location.tokens) } else { None };
        match written {
            Some(Json::Number(digits)) => digits.clone(),
            _ => got.to_string(),
        }
    }

    fn at(&self, path: &[InstanceToken<'_>]) -> Option<&Json> {
        let root = self.tree.get_or_init(|| Json::parse(&self.text).ok()).as_ref()?;
        path.iter().try_fold(root, |parent, token| match (parent, token) {
            // serde_json keeps the last member of a repeated name.
            (Json::Object(members), InstanceToken::Prop(name)) => {
                members.iter().rfind(|member| member.0 == *name).map(|member| &member.1)
            }
            (Json::Array(items), InstanceToken::Item(index)) => items.get(*index),
            _ => None,
        })
    }
}

/// Runs `work` on a stack with room for that many of boon's calls.
fn with_stack<T: Send>(calls: usize, work: impl FnOnce() -> T + Send) -> std::io::Result<T> {
    thread::scope(|scope| {
        let worker = thread_for(calls).spawn_scoped(scope, work)?;
        worker.join().map_err(|_| std::io::Error::other("the JSON Schema validator failed"))
    })
}

/// Only the used part of a stack takes memory.
fn thread_for(calls: usize) -> thread::Builder {
    thread::Builder::new().stack_size((calls + CALLS_ON_CALLERS_STACK) * STACK_BYTES_PER_CALL)
}

/// boon divides in floating point, where 19.99 is not a multiple of 0.01. It may also have seen a large number rounded or moved.
fn is_violation(error: &ValidationError<'_, '_>, written: &Written) -> bool {
    let side =
        |got: &Number, bound: &Number| large_bounds::compare_with_bound(&written.number(error, got), bound);
    let is_violation = |cause: &ValidationError<'_, '_>| is_violation(cause, written);
    match &error.kind {
        ErrorKind::Minimum { got, want } => side(got, want).is_none_or(Ordering::is_lt),
        ErrorKind::Maximum { got, want } => side(got, want).is_none_or(Ordering::is_gt),
        ErrorKind::ExclusiveMinimum { got, want } => side(got, want).is_none_or(Ordering::is_le),
        ErrorKind::ExclusiveMaximum { got, want } => side(got, want).is_none_or(Ordering::is_ge),
        ErrorKind::MultipleOf { got, want } => {
            let exact = Decimal::parse(&written.number(error, got)).zip(Decimal::parse(&want.to_string()));
            !exact.is_some_and(|(value, step)| value.is_multiple_of(&step))
        }
        ErrorKind::AnyOf | ErrorKind::OneOf(None) => error.causes.iter().all(is_violation),
        ErrorKind::Group | ErrorKind::Schema { .. } | ErrorKind::Reference { .. } | ErrorKind::AllOf => {
            error.causes.is_empty() || error.causes.iter().any(is_violation)
        }
        _ => true,
    }
}

/// Reports the deepest cause. Among alternatives, that is the one which the value came closest to.
fn explain(error: &ValidationError<'_, '_>, written: &Written) -> DataError {
    let (mut pending, mut leaves) = (vec![error], Vec::new());
    while let Some(next) = pending.pop() {
        pending.extend(&next.causes);
        leaves.extend((next.causes.is_empty() && is_violation(next, written)).then_some(next));
    }
    let closeness = |leaf: &&ValidationError<'_, '_>| match &leaf.kind {
        ErrorKind::Type { want, .. } => {
            (leaf.instance_location.tokens.len(), u8::from(!want.contains(boon::Type::Null)))
        }
        _ => (leaf.instance_location.tokens.len(), 2),
    };
    let cause = leaves.into_iter().max_by_key(closeness).unwrap_or(error);
    let shown = |got: &Number| excerpt(&written.number(cause, got), 60);
    let out_of_range = |relation: &str, bound: &Number, got: &Number| {
        DataError::new(format!("must be {relation}{bound}, but got {}", shown(got)))
    };
    let reason = match &cause.kind {
        ErrorKind::Required { want } if !want.is_empty() => DataError::missing().in_field(want[0]),
        ErrorKind::AdditionalProperties { got } if !got.is_empty() => {
            DataError::new("the schema has no such field").in_field(&got[0])
        }
        ErrorKind::Type { got, want } => {
            let wanted: Vec<_> = want.iter().map(|kind| kind.to_string()).collect();
            DataError::new(format!("expected {}, found {got}", wanted.join(" or ")))
        }
        ErrorKind::Minimum { got, want } => out_of_range(">=", want, got),
        ErrorKind::Maximum { got, want } => out_of_range("<=", want, got),
        ErrorKind::ExclusiveMinimum { got, want } => out_of_range(">", want, got),
        ErrorKind::ExclusiveMaximum { got, want } => out_of_range("<", want, got),
        ErrorKind::MultipleOf { got, want } => {
            DataError::new(format!("{} is not multipleOf {want}", shown(got)))
        }
        kind => DataError::new(excerpt(&kind.to_string(), 300)),
    };
    cause.instance_location.tokens.iter().rfold(reason, |error, token| match token {
        InstanceToken::Prop(name) => error.in_field(name),
        InstanceToken::Item(index) => error.in_item(*index),
    })
}
