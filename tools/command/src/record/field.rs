//! A condition on fields of JSON, such as `items.price>9.5`.
//!
//! The JSON stays text, so no number is rounded. Each step of a path reads it at most twice, and the recursion is no deeper than the
//! path is long.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use quire_schema::Decimal;
use serde::Deserializer as _;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::time::FieldTime;

const STEPS_MAX: usize = 32;
const OPERATOR_CHARS: [char; 5] = ['=', '!', '<', '>', '~'];
/// An operator comes before those that it starts with.
const OPERATORS: [(&str, Operator); 8] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::Order(Ordering::is_le)),
    (">=", Operator::Order(Ordering::is_ge)),
    ("=", Operator::Equal),
    ("<", Operator::Order(Ordering::is_lt)),
    (">", Operator::Order(Ordering::is_gt)),
    ("~", Operator::Contains),
];

/// One comparison, or several that `&&` joins.
#[derive(Debug, Clone)]
pub struct FieldCondition(Vec<Comparison>);

#[derive(Debug, Clone)]
struct Comparison {
    is_in_key: bool,
    path: Vec<Step>,
    /// Without a test, the field only has to exist.
    test: Option<(Operator, Operand)>,
}

#[derive(Debug, Clone)]
enum Step {
    Name(String),
    Index(usize),
    AnyItem,
}

#[derive(Debug, Clone, Copy)]
enum Operator {
    Equal,
    NotEqual,
    Order(fn(Ordering) -> bool),
    Contains,
}

#[derive(Debug, Clone)]
struct Operand {
    text: String,
    /// Quoted text is compared only with strings.
    is_quoted: bool,
    number: Option<Decimal>,
    time: Option<FieldTime>,
}

impl FieldCondition {
    pub(super) fn reads_key(&self) -> bool {
        self.0.iter().any(|it| it.is_in_key)
    }

    pub(super) fn reads_value(&self) -> bool {
        self.0.iter().any(|it| !it.is_in_key)
    }

    /// A key or value that is not JSON has no fields.
    pub(super) fn matches(&self, key: Option<&[u8]>, value: Option<&[u8]>) -> bool {
        self.0.iter().all(|it| {
            let json = if it.is_in_key { key } else { value };
            json.and_then(as_json).is_some_and(|json| it.holds(json, &it.path))
        })
    }
}

/// Returns `bytes` without a byte order mark and outer white space, if they are JSON.
pub fn as_json(bytes: &[u8]) -> Option<&str> {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    serde_json::from_slice(bytes).ok().map(RawValue::get)
}

/// Returns the text of a JSON string.
pub(super) fn unquote(json: &str) -> Option<Cow<'_, str>> {
    let inner = json.strip_prefix('"')?.strip_suffix('"')?;
    if inner.contains('\\') { serde_json::from_str(json).ok().map(Cow::Owned) } else { Some(inner.into()) }
}

impl Comparison {
    /// Where the path does not select among the items of an array, any item may match.
    fn holds(&self, json: &str, path: &[Step]) -> bool {
        match path {
            [] if self.test.is_none() => true,
            [Step::Index(wanted), rest @ ..] => {
                any_item(json, |index, item| index == *wanted && self.holds(item, rest))
            }
            [Step::AnyItem, rest @ ..] => any_item(json, |_, item| self.holds(item, rest)),
            _ if json.starts_with('[') => {
                any_item(json, |_, item| !item.starts_with('[') && self.holds(item, path))
            }
            [Step::Name(name), rest @ ..] => member(json, name).is_some_and(|field| self.holds(field, rest)),
            [] => self.test.iter().all(|(operator, operand)| match operator {
                Operator::Equal => operand.compare(json) == Some(Ordering::Equal),
                Operator::NotEqual => operand.compare(json) != Some(Ordering::Equal),
                Operator::Order(accepts) => operand.compare(json).is_some_and(accepts),
                Operator::Contains => {
                    json != "null" && unquote(json).as_deref().unwrap_or(json).contains(&operand.text)
                }
            }),
        }
    }
}

impl Operand {
    /// Compares a field with this operand. Values of different types have no order.
    fn compare(&self, json: &str) -> Option<Ordering> {
        match (unquote(json), &self.number) {
            (Some(_), _) if !self.is_quoted && self.text == "null" => None,
            (Some(text), None) => {
                let by_time = self.time.and_then(|time| FieldTime::parse(&text)?.compare(time));
                by_time.or(Some(str::cmp(&text, &self.text)))
            }
            // A string such as "12e34" is a hexadecimal id. Decimals and large integers in strings have no exponent.
            (Some(text), Some(_)) if text.contains(['e', 'E']) => {
                (text == self.text).then_some(Ordering::Equal)
            }
            (text, Some(number)) => Some(parse_number(text.as_deref().unwrap_or(json))?.compare(number)),
            (None, None) => (!self.is_quoted && json == self.text).then_some(Ordering::Equal),
        }
    }
}

/// Only JSON's syntax counts as a number, so that a code such as `01234` stays text.
fn parse_number(text: &str) -> Option<Decimal> {
    serde_json::from_str::<&RawValue>(text).ok().and_then(|_| Decimal::parse(text))
}

/// Returns an object's last member of this name.
fn member<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    struct Member<'n>(&'n str);
    impl<'a> Visitor<'a> for Member<'_> {
        type Value = Option<&'a str>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'a>>(self, mut members: A) -> Result<Self::Value, A::Error> {
            let mut found = None;
            while let Some((name, value)) = members.next_entry::<&RawValue, &RawValue>()? {
                if unquote(name.get()).is_some_and(|name| name == self.0) {
                    found = Some(value.get());
                }
            }
            Ok(found)
        }
    }
    serde_json::Deserializer::from_str(json).deserialize_map(Member(name)).ok()?
}

/// Returns whether `json` is an array with an item that passes `test`.
fn any_item(json: &str, test: impl Fn(usize, &str) -> bool) -> bool {
    struct Items<F>(F);
    impl<'a, F: Fn(usize, &str) -> bool> Visitor<'a> for Items<F> {
        type Value = bool;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an array")
        }

        fn visit_seq<A: SeqAccess<'a>>(self, mut items: A) -> Result<bool, A::Error> {
            let (mut index, mut is_found) = (0, false);
            while let Some(item) = items.next_element::<&RawValue>()? {
                is_found = is_found || self.0(index, item.get());
                index += 1;
            }
            Ok(is_found)
        }
    }
    serde_json::Deserializer::from_str(json).deserialize_seq(Items(test)).unwrap_or(false)
}

impl FromStr for FieldCondition {
    type Err = String;

    fn from_str(mut text: &str) -> Result<FieldCondition, String> {
        let (rest, mut comparisons) = (&mut text, Vec::new());
        while comparisons.is_empty() || take(rest, "&&") {
            let is_in_key = take(rest, "key:");
            let path = take_path(rest)?;
            let test = match OPERATORS.iter().find(|(sign, _)| take(rest, sign)) {
                Some((_, operator)) => Some((*operator, take_operand(rest)?)),
                None => None,
            };
            comparisons.push(Comparison { is_in_key, path, test });
        }
        if !rest.is_empty() {
            return Err(format!(
                "unexpected text at '{rest}'; write PATH=VALUE, or use != < <= > >= ~; quote a name with spaces or signs: \"first name\""
            ));
        }
        Ok(FieldCondition(comparisons))
    }
}

/// Skips white space, and then `token` if it comes next.
fn take(rest: &mut &str, token: &str) -> bool {
    *rest = rest.trim_start();
    rest.strip_prefix(token).map(|after| *rest = after.trim_start()).is_some()
}

fn take_path(rest: &mut &str) -> Result<Vec<Step>, String> {
    let ends_name = |c: char| c.is_whitespace() || OPERATOR_CHARS.contains(&c) || ".[]&:*\"".contains(c);
    // JSONPath starts with `$`, and jq with a dot.
    if rest.starts_with("$.") || rest.starts_with("$[") {
        take(rest, "$");
    }
    let mut path = Vec::new();
    if take(rest, ".") && (rest.is_empty() || rest.starts_with(OPERATOR_CHARS)) {
        return Ok(path);
    }
    while path.len() <= STEPS_MAX {
        if take(rest, "[") {
            path.push(take_subscript(rest)?);
        } else if !path.is_empty() && !take(rest, ".") {
            return Ok(path);
        } else if let Some(name) = take_quoted(rest)? {
            path.push(Step::Name(name));
        } else {
            let name;
            (name, *rest) = rest.split_at(rest.find(ends_name).unwrap_or(rest.len()));
            if name.is_empty() {
                return Err("a field's name is missing; write a condition such as customer.id=7".to_owned());
            }
            path.push(Step::Name(name.to_owned()));
        }
    }
    Err(format!("a path has at most {STEPS_MAX} steps"))
}

fn take_subscript(rest: &mut &str) -> Result<Step, String> {
    let name = take_quoted(rest)?;
    let inner;
    (inner, *rest) = rest.split_once(']').ok_or("a closing ] is missing")?;
    match (name, inner.trim(), inner.trim().parse()) {
        (Some(name), "", _) => Ok(Step::Name(name)),
        (None, "" | "*", _) => Ok(Step::AnyItem),
        (None, _, Ok(index)) => Ok(Step::Index(index)),
        _ => Err(format!("[{inner}] selects no item; write [0] for the first, or [] for any")),
    }
}

/// Takes a JSON string, or text in single quotes or in the curved quotes that phones type.
fn take_quoted(rest: &mut &str) -> Result<Option<String>, String> {
    if rest.starts_with('"') {
        let mut strings = serde_json::Deserializer::from_str(rest).into_iter();
        let text = strings
            .next()
            .and_then(Result::ok)
            .ok_or("a closing quote is missing, or an escape is invalid")?;
        *rest = &rest[strings.byte_offset()..];
        return Ok(Some(text));
    }
    for (opening, closing) in [('\'', '\''), ('“', '”'), ('‘', '’')] {
        if let Some(inner) = rest.strip_prefix(opening) {
            let text;
            (text, *rest) = inner.split_once(closing).ok_or("a closing quote is missing")?;
            return Ok(Some(text.to_owned()));
        }
    }
    Ok(None)
}

/// Refuses the syntax of other query languages, which would otherwise be compared as text and find nothing.
fn take_operand(rest: &mut &str) -> Result<Operand, String> {
    if let Some(text) = take_quoted(rest)? {
        return Ok(Operand { time: FieldTime::parse(&text), text, is_quoted: true, number: None });
    }
    let text;
    (text, *rest) = rest.split_at(rest.find("&&").unwrap_or(rest.len()));
    let text = text.trim_end();
    let problem = match text {
        "" => "a value is missing; write \"\" for empty text, or null",
        _ if text.starts_with(OPERATOR_CHARS) => {
            "the operators are = != < <= > >= and ~; quote a value that starts with such a sign"
        }
        _ if text.starts_with(['{', '[']) => {
            "objects and arrays cannot be compared; name one of their fields, or quote the text"
        }
        _ if text.trim_end_matches('=').contains(['=', '<', '>', '~']) => {
            "join conditions with &&, and quote a value that has = < > or ~"
        }
        _ => {
            return Ok(Operand {
                text: text.to_owned(),
                is_quoted: false,
                number: parse_number(text),
                time: FieldTime::parse(text),
            });
        }
    };
    Err(problem.to_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ORDER: &str = r#" {"id": 9007199254740993, "total": "12.50", "zip": "01234", "hash": "0e12", "note": null, "word": "null",
        "paid": true, "user": {"n\u0061me": "Ren\u00e9 B", "a.b": ""}, "at": "2024-05-01T08:00:00Z", "none": [], "twice": 1, "twice": 2,
        "items": [{"sku": "a", "price": 2.5}, {"sku": "b", "price": 1e1}], "tags": ["x", "y && z"], "grid": [[1], [2, 3]],
        "opens": "09:30:00.000"}"#;

    fn holds(condition: &str, value: &str) -> bool {
        condition.parse::<FieldCondition>().expect(condition).matches(Some(b"42"), Some(value.as_bytes()))
    }

    #[test]
    fn each_condition_matches_and_its_neighbour_does_not() {
        for (matching, other) in [
            ("id=9007199254740993", "id=9007199254740992"),
            ("id>9007199254740992", "id>9007199254740993"),
            ("id<=9007199254740993", "id=\"9007199254740993\""),
            ("total=12.5", "total='12.5'"),
            ("total>9", "user.name>9"),
            ("zip=01234", "zip=1234"),
            ("hash=0e12", "hash=0e34"),
            ("note=null", "word=null"),
            ("word=“null”", "note=\"null\""),
            ("word~ul", "note~ul"),
            ("note", "missing"),
            ("none", "none[]"),
            ("note!=1", "missing!=1"),
            (" $.paid == true ", "paid!=true"),
            (".user.name=René B", "name=René B"),
            ("user.\"a.b\"=\"\"", "user.a.b"),
            ("user['a.b']", "user[0]"),
            ("at>=2024-05-01", "at<2024-05-01"),
            ("at=2024-05-01T08:00:00.000Z", "at>2024-05-01T08:00:00.000Z"),
            ("at='2024-05-01T10:00+02:00'", "at<2024-05-01T09:00+02:00"),
            ("at<=2024-05-01 08:00", "at>2024-05-01 09:00"),
            ("opens=09:30", "opens>09:30:00"),
            ("twice=2", "twice=1"),
            ("items.price=10", "items[0].price=10"),
            ("items[1].sku=b", "items[2]"),
            ("items[*].sku=b && tags=x", "items[].sku=b && tags=y"),
            ("tags=\"y && z\"", "tags~X"),
            ("grid[][1]=3", "grid[0]=3"),
            ("key:.=42", ".=42"),
        ] {
            assert!(holds(matching, ORDER), "{matching}");
            assert!(!holds(other, ORDER), "{other}");
        }
    }

    #[test]
    fn only_whole_json_has_fields_however_deep_it_is() {
        let deep = "[".repeat(50_000) + &"]".repeat(50_000);
        assert!(holds("a=1", &format!("\u{feff}{{\"b\":{deep},\"a\":1}}\r\n")));
        assert!(["", "a=1", "{\"a\":1", "{\"a\":1} x", &deep].iter().all(|value| !holds("a=1", value)));
    }

    #[test]
    fn a_malformed_condition_is_refused_with_its_cause() {
        for (condition, cause) in [
            ("", "name is missing"),
            ("a..b=1", "name is missing"),
            ("a=", "value is missing"),
            ("a: 1", "at ': 1'"),
            ("a<>1", "the operators are"),
            ("a=1 and b=2", "&&"),
            ("a=[1]", "cannot be compared"),
            ("a[-1]", "selects no item"),
            ("a=\"b", "closing quote"),
            (&".a".repeat(33), "at most 32"),
        ] {
            let message = condition.parse::<FieldCondition>().expect_err(condition);
            assert!(message.contains(cause), "{condition}: {message}");
        }
    }

    proptest! {
        #[test]
        fn no_condition_panics(text in r#"(items|key:|&&|[.\[\]"'“”\\$*=!<>~ 01eé-]){0,10}"#) {
            drop(text.parse::<FieldCondition>().map(|it| it.matches(None, Some(ORDER.as_bytes()))));
        }

        #[test]
        fn quotes_reach_every_name_and_text(name: String, text: String) {
            let [name, text] = [name, text].map(serde_json::Value::from);
            let json = format!("{{{name}:{text}}}");
            prop_assert_eq!(["=", "!="].map(|sign| holds(&format!("{name}{sign}{text}"), &json)), [true, false]);
        }
    }
}
