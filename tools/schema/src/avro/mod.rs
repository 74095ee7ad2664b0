//! Avro's types. A value is read with its writer's schema, so aliases and schema resolution play no part.

mod decode;
mod encode;
mod parse;
mod scalar;
mod union;

use std::collections::HashMap;

use crate::json::Json;
use crate::row::Column;
use crate::spreadsheet::Numbers;
use scalar::Scalar;

pub(crate) struct Avro {
    root: Type,
    named: Vec<Named>,
}

/// A record, an enum or a fixed type.
#[derive(Clone, PartialEq)]
struct Named {
    full_name: String,
    definition: Type,
}

#[derive(Clone, PartialEq)]
enum Type {
    Scalar(Scalar),
    Array(Box<Type>),
    Map(Box<Type>),
    Record(Record),
    Union(Vec<Type>),
    /// An index into `Avro::named`.
    Named(usize),
}

#[derive(Clone, PartialEq)]
struct Record {
    fields: Vec<Field>,
    positions: HashMap<String, usize>,
}

#[derive(Clone, PartialEq)]
struct Field {
    name: String,
    schema: Type,
    /// Checked only when it is used, so that a wrong default does not make a topic unreadable.
    default: Option<Json>,
}

impl Avro {
    pub fn name(&self) -> Option<&str> {
        matches!(self.root, Type::Named(_)).then(|| self.type_name(&self.root))
    }

    pub fn column(&self, name: &str) -> Option<Column> {
        let field = self.branches(&self.root).find_map(|branch| match branch {
            Type::Record(record) => Some(&record.fields[*record.positions.get(name)?].schema),
            Type::Map(values) => Some(&**values),
            _ => None,
        })?;
        self.column_of(field)
    }

    /// The column of a cell that is a whole key.
    pub fn whole_column(&self) -> Option<Column> {
        self.column_of(&self.root)
    }

    fn column_of(&self, field: &Type) -> Option<Column> {
        let column = |branch: &Type| Column {
            takes_text: matches!(
                branch,
                Type::Scalar(Scalar::String | Scalar::Enum(_) | Scalar::Bytes { .. })
            ),
            takes_null: matches!(branch, Type::Scalar(Scalar::Null)),
            numbers: match branch {
                Type::Scalar(Scalar::Int(time) | Scalar::Long(time)) => {
                    time.map_or(Numbers::Exact, Numbers::Time)
                }
                Type::Scalar(Scalar::Decimal { .. }) => Numbers::Exact,
                Type::Scalar(Scalar::Float | Scalar::Double | Scalar::BigDecimal) => Numbers::Floating,
                _ => Numbers::None,
            },
        };
        self.branches(field).map(column).reduce(Column::or)
    }

    /// A union's branches, or the type itself.
    fn branches<'a>(&'a self, schema: &'a Type) -> impl Iterator<Item = &'a Type> {
        let branches = if let Type::Union(branches) = schema {
            branches.as_slice()
        } else {
            std::slice::from_ref(schema)
        };
        branches.iter().map(|branch| self.resolve(branch))
    }

    /// Confluent's serializers write a whole key or value of the type `bytes` without its length.
    fn is_raw_bytes(&self) -> bool {
        self.root == Type::Scalar(Scalar::Bytes { size: None })
    }

    /// They do so whatever its logical type. Avro's own libraries write the length, so this applies only together with an id.
    fn is_logical_bytes(&self) -> bool {
        matches!(self.root, Type::Scalar(Scalar::Decimal { size: None, .. } | Scalar::BigDecimal))
    }

    fn resolve<'a>(&'a self, schema: &'a Type) -> &'a Type {
        if let Type::Named(index) = schema { self.resolve(&self.named[*index].definition) } else { schema }
    }

    /// The name of a union's branch in Avro's JSON encoding.
    fn type_name(&self, schema: &Type) -> &str {
        match schema {
            Type::Scalar(scalar) => scalar.type_name(),
            Type::Array(_) => "array",
            Type::Map(_) => "map",
            Type::Record(_) => "record",
            Type::Union(_) => "union",
            Type::Named(index) => &self.named[*index].full_name,
        }
    }
}

fn short_name(full_name: &str) -> &str {
    full_name.rsplit_once('.').map_or(full_name, |(_, name)| name)
}
