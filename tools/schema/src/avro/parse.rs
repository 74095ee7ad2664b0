//! Parses Avro schemas. A name gets its index at its first mention, so references may come in any order.

use std::collections::{HashMap, HashSet};

use super::{Avro, Field, Named, Record, Scalar, Type, short_name};
use crate::files::Files;
use crate::json::Json;
use crate::limits::{DECIMAL_DIGITS_MAX, DEPTH_MAX, JSON_BYTES_MAX};
use crate::time::TimeKind;
use crate::{DataError, Reference, SchemaError};

/// A nested record takes three levels of the schema's JSON.
const SCHEMA_DEPTH_MAX: usize = 3 * DEPTH_MAX;

/// Every mention of a short name repeats its namespace.
const NAME_BYTES_MAX: usize = 1024;

impl Avro {
    pub fn parse(text: &str, references: &[&Reference]) -> Result<Self, SchemaError> {
        let mut parser = Parser::default();
        let root = parser.document(text)?;
        for reference in references {
            parser
                .document(&reference.text)
                .map_err(|error| error.within(format!("reference {}", reference.name)))?;
        }
        parser.finish(root)
    }

    /// An undefined type comes from the file that is named after it, or else from the `.avsc` files that define it.
    pub fn load(text: &str, files: &Files) -> Result<Self, SchemaError> {
        let mut parser = Parser::default();
        let root = parser.document(text)?;
        let mut neighbours = None;
        let mut index = 0;
        while let Some(name) = parser.names.get(index).cloned() {
            index += 1;
            for stem in [&name, short_name(&name)] {
                if parser.definition(&name).is_none()
                    && let Some(path) = files.find(&format!("{stem}.avsc"))
                {
                    parser
                        .document(&files.read_text(&path)?)
                        .map_err(|error| error.within(path.display()))?;
                }
            }
            if parser.definition(&name).is_some() {
                continue;
            }
            let parse_alone = |path: std::path::PathBuf| {
                let (text, mut alone) = (files.read_text(&path).ok()?, Parser::default());
                alone.document(&text).ok().map(|_| (path, text, alone))
            };
            let parse_all =
                || files.neighbours("avsc").into_iter().filter_map(parse_alone).collect::<Vec<_>>();
            for (path, text, alone) in neighbours.get_or_insert_with(parse_all) {
                if alone.definition(&name).is_some() {
                    parser.document(text).map_err(|error| error.within(path.display()))?;
                }
            }
        }
        parser.finish(root)
    }

    /// Whether a text starts with a type that JSON Schema lacks.
    pub fn is_recognized(text: &str) -> bool {
        fn is_avro(json: &Json) -> bool {
            match json.get("type").map(Json::string) {
                Some(Ok("array")) => {
                    json.get("items").is_some_and(|items| items.items().is_err() && is_avro(items))
                }
                Some(Ok(name)) => {
                    ["record", "enum", "fixed", "map", "int", "long", "float", "double", "bytes"]
                        .contains(&name)
                }
                _ => matches!(json, Json::String(_) | Json::Array(_)),
            }
        }
        Json::parse_to_depth(text, SCHEMA_DEPTH_MAX).is_ok_and(|json| is_avro(&json))
    }
}

#[derive(Default)]
struct Parser {
    names: Vec<String>,
    indexes: HashMap<String, usize>,
    definitions: HashMap<String, Named>,
}

impl Parser {
    fn document(&mut self, text: &str) -> Result<Type, SchemaError> {
        Json::parse_to_depth(text, SCHEMA_DEPTH_MAX)
            .and_then(|json| self.schema(&json, ""))
            .map_err(SchemaError::new)
    }

    fn finish(mut self, root: Type) -> Result<Avro, SchemaError> {
        if let Some(name) = self.names.iter().find(|name| self.definition(name).is_none()) {
            return Err(SchemaError(format!("the type {name} is not defined")));
        }
        let named = self.names.iter().map(|name| {
            self.definitions.remove(name).unwrap_or_else(|| {
                let name = short_name(name);
                Named { full_name: name.to_owned(), definition: Type::Named(self.indexes[name]) }
            })
        });
        Ok(Avro { root, named: named.collect() })
    }

    /// A type without a namespace is visible in every namespace.
    fn definition(&self, name: &str) -> Option<&Named> {
        self.definitions.get(name).or_else(|| self.definitions.get(short_name(name)))
    }

    fn schema(&mut self, json: &Json, namespace: &str) -> Result<Type, DataError> {
        let kind = match json {
            Json::String(name) => return self.mention(name, namespace),
            Json::Array(branches) => return self.union(branches, namespace),
            Json::Object(_) => attribute(json, "type")?,
            _ => return Err(json.expected("an Avro type")),
        };
        let schema = match kind.string() {
            Ok("array") => Type::Array(self.schema(attribute(json, "items")?, namespace)?.into()),
            Ok("map") => Type::Map(self.schema(attribute(json, "values")?, namespace)?.into()),
            Ok(kind @ ("record" | "error" | "enum" | "fixed")) => self.define(kind, json, namespace)?,
            _ => self.schema(kind, namespace)?,
        };
        Ok(with_logical_type(schema, json))
    }

    fn mention(&mut self, name: &str, namespace: &str) -> Result<Type, DataError> {
        match Scalar::PRIMITIVES.into_iter().find(|scalar| scalar.type_name() == name) {
            Some(scalar) => Ok(Type::Scalar(scalar)),
            None => Ok(self.link(full_name(name, namespace)?)),
        }
    }

    fn link(&mut self, full_name: String) -> Type {
        Type::Named(*self.indexes.entry(full_name).or_insert_with_key(|name| {
            self.names.push(name.clone());
            self.names.len() - 1
        }))
    }

    fn union(&mut self, branches: &[Json], namespace: &str) -> Result<Type, DataError> {
        let mut types = Vec::new();
        for branch in branches {
            types.push(self.schema(branch, namespace)?);
        }
        let mut names = HashSet::new();
        for branch in &types {
            let name = match branch {
                Type::Scalar(scalar) => scalar.type_name(),
                Type::Array(_) => "array",
                Type::Map(_) => "map",
                Type::Named(index) => &self.names[*index],
                _ => return Err(DataError::new("a union cannot contain a union")),
            };
            if !names.insert(name) {
                return Err(DataError::new(format!("the union has two branches of the type {name}")));
            }
        }
        Ok(Type::Union(types))
    }

    fn define(&mut self, kind: &str, json: &Json, outer_namespace: &str) -> Result<Type, DataError> {
        let namespace =
            json.get("namespace").and_then(|namespace| namespace.string().ok()).unwrap_or(outer_namespace);
        let full_name = full_name(attribute(json, "name")?.string()?, namespace)?;
        let definition = match kind {
            "enum" => {
                let symbols = attribute(json, "symbols")?
                    .items()?
                    .iter()
                    .map(|symbol| symbol.string().map(str::to_owned));
                Type::Scalar(Scalar::Enum(symbols.collect::<Result<_, _>>()?))
            }
            "fixed" => match attribute(json, "size")?.integer()? {
                size @ 0..=JSON_BYTES_MAX => {
                    with_logical_type(Type::Scalar(Scalar::Bytes { size: Some(size) }), json)
                }
                _ => return Err(DataError::too_large(JSON_BYTES_MAX)),
            },
            _ => self.record(json, full_name.rsplit_once('.').map_or("", |(namespace, _)| namespace))?,
        };
        let named = Named { full_name: full_name.clone(), definition };
        if self.definitions.get(&full_name).is_some_and(|earlier| *earlier != named) {
            return Err(DataError::new(format!("the type {full_name} has two different definitions")));
        }
        self.definitions.insert(full_name.clone(), named);
        Ok(self.link(full_name))
    }

    fn record(&mut self, json: &Json, namespace: &str) -> Result<Type, DataError> {
        let (mut fields, mut positions) = (Vec::new(), HashMap::new());
        for field in attribute(json, "fields")?.items()? {
            let name = attribute(field, "name")?.string()?;
            let schema = attribute(field, "type")
                .and_then(|json| self.schema(json, namespace))
                .map_err(|error| error.in_field(name))?;
            if positions.insert(name.to_owned(), fields.len()).is_some() {
                return Err(DataError::new("the record has two fields of this name").in_field(name));
            }
            let is_nullable =
                matches!(&schema, Type::Union(branches) if branches.contains(&Type::Scalar(Scalar::Null)));
            let default = field.get("default").cloned().or(is_nullable.then_some(Json::Null));
            fields.push(Field { name: name.to_owned(), schema, default });
        }
        Ok(Type::Record(Record { fields, positions }))
    }
}

fn attribute<'a>(json: &'a Json, name: &str) -> Result<&'a Json, DataError> {
    json.get(name).ok_or_else(|| DataError::new(format!("the Avro schema lacks the attribute \"{name}\"")))
}

fn full_name(name: &str, namespace: &str) -> Result<String, DataError> {
    if name.len() + namespace.len() > NAME_BYTES_MAX {
        return Err(DataError::new(format!("a type's name has more than {NAME_BYTES_MAX} bytes")));
    }
    let is_full = name.contains('.') || namespace.is_empty();
    Ok(if is_full { name.trim_start_matches('.').to_owned() } else { format!("{namespace}.{name}") })
}

/// The specification requires readers to ignore a logical type that is unknown or not valid.
fn with_logical_type(schema: Type, json: &Json) -> Type {
    let (Type::Scalar(base), Some(Json::String(name))) = (&schema, json.get("logicalType")) else {
        return schema;
    };
    Type::Scalar(match (name.as_str(), base) {
        ("decimal", &Scalar::Bytes { size }) => {
            let number = |name| json.get(name).map_or(Ok(0), Json::integer::<usize>);
            match (number("precision"), number("scale")) {
                (Ok(precision @ 1..), Ok(scale @ ..=DECIMAL_DIGITS_MAX)) if scale <= precision => {
                    Scalar::Decimal {
                        size,
                        precision: precision.min(DECIMAL_DIGITS_MAX),
                        scale: scale as i32,
                    }
                }
                _ => return schema,
            }
        }
        ("big-decimal", Scalar::Bytes { size: None }) => Scalar::BigDecimal,
        ("uuid", Scalar::String) => Scalar::UuidString,
        ("uuid", Scalar::Bytes { size: Some(16) }) => Scalar::UuidFixed,
        ("duration", Scalar::Bytes { size: Some(12) }) => Scalar::Duration,
        ("date", Scalar::Int(_)) => Scalar::Int(Some(TimeKind::Date)),
        ("time-millis", Scalar::Int(_)) => Scalar::Int(Some(TimeKind::TimeOfDay(3))),
        (name, Scalar::Long(_)) => Scalar::Long(Some(match name {
            "time-micros" => TimeKind::TimeOfDay(6),
            "timestamp-millis" => TimeKind::Timestamp(3),
            "timestamp-micros" => TimeKind::Timestamp(6),
            "timestamp-nanos" => TimeKind::Timestamp(9),
            "local-timestamp-millis" => TimeKind::LocalTimestamp(3),
            "local-timestamp-micros" => TimeKind::LocalTimestamp(6),
            "local-timestamp-nanos" => TimeKind::LocalTimestamp(9),
            _ => return schema,
        })),
        _ => return schema,
    })
}
