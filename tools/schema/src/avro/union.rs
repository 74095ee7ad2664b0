//! Chooses a union's branch for a JSON value.
//!
//! A value is bare, or labelled as in `{"long": 5}`. The choice looks one level deep and is final, because trying each branch
//! to the bottom takes exponential time.

use super::scalar::Notation;
use super::{Avro, Record, Scalar, Type, short_name};
use crate::DataError;
use crate::error::listed;
use crate::json::{Json, Member};

impl Avro {
    /// Returns the branch's index, and the value without its label.
    pub(super) fn choose<'a>(
        &self,
        branches: &[Type],
        json: &'a Json,
        notation: Notation,
    ) -> Result<(usize, &'a Json), DataError> {
        if let (Json::Object(members), Notation::Input) = (json, notation)
            && let [(label, value)] = members.as_slice()
            && let Some(index) = self.labelled(branches, label)
            && (!self.is_object(&branches[index]) || matches!(value, Json::Object(_)))
        {
            return Ok((index, value));
        }
        let mut candidates: Vec<_> = branches.iter().map(|branch| self.resolve(branch)).enumerate().collect();
        candidates.retain(|(_, branch)| match branch {
            Type::Scalar(Scalar::Null) => *json == Json::Null,
            Type::Scalar(_) => matches!(json, Json::Bool(_) | Json::Number(_) | Json::String(_)),
            Type::Array(_) => matches!(json, Json::Array(_)),
            _ => matches!(json, Json::Object(_)),
        });
        // The only candidate reports its own, more exact error.
        if candidates.len() > 1 {
            candidates.retain(|(_, branch)| match (branch, json) {
                (Type::Scalar(scalar), _) => scalar.encode(json, notation, &mut Vec::new()).is_ok(),
                (Type::Record(record), Json::Object(members)) => has_fields(record, members),
                _ => true,
            });
        }
        if notation == Notation::Input {
            candidates.sort_by_key(|(_, branch)| distance(branch, json));
            if let [(first, Type::Record(_)), (second, Type::Record(_)), ..] = candidates[..] {
                let (first, second) = (self.type_name(&branches[first]), self.type_name(&branches[second]));
                return Err(DataError::new(format!(
                    "the object fits both {first} and {second}: write it as {{\"{first}\": …}}"
                )));
            }
        }
        let names = || listed(branches.iter().map(|branch| self.type_name(branch)));
        candidates
            .first()
            .map(|(index, _)| (*index, json))
            .ok_or_else(|| json.expected(&format!("one of the types {}", names())))
    }

    /// The branch with this full name, or the only one with this short name.
    pub(super) fn labelled(&self, branches: &[Type], label: &str) -> Option<usize> {
        let names = || branches.iter().map(|branch| self.type_name(branch));
        let mut short =
            names().enumerate().filter(|(_, name)| short_name(name) == label).map(|(index, _)| index);
        let index = names()
            .position(|name| name == label)
            .or_else(|| short.next().filter(|_| short.next().is_none()));
        index.filter(|_| label != "null")
    }

    pub(super) fn is_object(&self, schema: &Type) -> bool {
        matches!(self.resolve(schema), Type::Record(_) | Type::Map(_))
    }
}

fn has_fields(record: &Record, members: &[Member]) -> bool {
    let given: Option<Vec<_>> =
        members.iter().map(|(name, _)| Some(&record.fields[*record.positions.get(name)?])).collect();
    let is_required = |field: &&super::Field| field.default.is_none();
    given.is_some_and(|given| {
        given.into_iter().filter(is_required).count() >= record.fields.iter().filter(is_required).count()
    })
}

/// Orders the branches that accept a value: text stays text, and a number goes where it loses no digits.
fn distance(branch: &Type, json: &Json) -> u8 {
    match (branch, json) {
        (Type::Scalar(Scalar::Int(None) | Scalar::Long(None)), Json::Number(text))
            if !text.contains(['.', 'e', 'E']) =>
        {
            0
        }
        (Type::Scalar(Scalar::Decimal { .. } | Scalar::BigDecimal), _) | (Type::Map(_), _) => 1,
        (Type::Scalar(Scalar::Int(None) | Scalar::Long(None)), Json::String(_)) => 2,
        (Type::Scalar(Scalar::Double), _) => 3,
        (Type::Scalar(Scalar::Float), _) => 4,
        (Type::Scalar(Scalar::Bytes { .. }), _) | (_, Json::Number(_)) => 5,
        _ => 0,
    }
}
