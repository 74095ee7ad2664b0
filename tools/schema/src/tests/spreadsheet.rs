//! The numbers that spreadsheets save in the place of dates, times and long numbers.

use serde_json::{Value, json};

use super::assert_fails;
use crate::{DataError, Format, Schema};

fn logical(base: &str, name: &str) -> Value {
    json!({ "type": base, "logicalType": name })
}

fn record(field: &Value) -> Schema {
    let record = json!({ "type": "record", "name": "R", "fields": [{ "name": "v", "type": field }] });
    Schema::parse(Format::Avro, &record.to_string(), &[]).expect("valid")
}

fn stored(schema: &Schema, cell: &str) -> Result<String, DataError> {
    let payload = schema.encode_row(&json!({ "v": cell }).to_string())?;
    schema.decode(&payload).map(|decoded| decoded.json)
}

#[test]
fn a_day_number_is_refused_with_the_time_that_it_stands_for() {
    let date = logical("int", "date");
    for (field, cell, time) in [
        (date.clone(), "45352", "2024-03-01"),
        (date.clone(), " 45352.0 ", "2024-03-01"),
        (json!(["null", date]), "25569", "1970-01-01"),
        (logical("long", "timestamp-millis"), "45352", "2024-03-01T00:00:00"),
        (logical("long", "local-timestamp-micros"), "45352,5", "2024-03-01T12:00:00"),
        (logical("int", "time-millis"), "0.354166667", "08:30:00"),
    ] {
        let expected =
            format!("field v: found the number {}, which a spreadsheet saves for {time}:", cell.trim());
        assert_fails(stored(&record(&field), cell), &expected);
    }
    assert_fails(stored(&record(&date), "20240301"), "found the number 20240301: format the column");
    let key = Schema::parse(Format::Avro, &date.to_string(), &[]).expect("valid");
    assert_fails(key.check_cell("45352"), "2024-03-01");
    assert_eq!(key.check_cell("2024-03-01"), Ok(()));
}

#[test]
fn a_rounded_number_is_refused_where_every_digit_counts() {
    let parse = |format, text| Schema::parse(format, text, &[]).expect(text);
    for schema in [
        record(&json!("long")),
        record(&logical("long", "timestamp-millis")),
        record(&json!({ "type": "bytes", "logicalType": "decimal", "precision": 20 })),
        parse(Format::Protobuf, "syntax = 'proto3'; message M { int64 v = 1; }"),
        parse(Format::Json, r#"{"properties":{"v":{"type":"integer"}}}"#),
    ] {
        for cell in ["1.70925E+12", "1,70925E+12"] {
            assert_fails(stored(&schema, cell), "is how a spreadsheet rounds a long number");
        }
    }
}

#[test]
fn other_numbers_keep_their_meaning() {
    let date = logical("int", "date");
    for (field, cell, json) in [
        (date.clone(), "2024-03-01", "\"2024-03-01\""),
        (date.clone(), "19783", "\"2024-03-01\""),
        (date.clone(), "2932896", "\"9999-12-31\""),
        (date.clone(), "0", "\"1970-01-01\""),
        (json!([date, "long"]), "45352", "45352"),
        (logical("long", "timestamp-millis"), "1709251200000", "\"2024-03-01T00:00:00.000Z\""),
        (logical("int", "time-millis"), "30600000", "\"08:30:00.000\""),
        (json!("long"), "1.234E+03", "1234"),
        (json!("double"), "1.5E+03", "1500.0"),
        (json!("string"), "1.70925E+12", "\"1.70925E+12\""),
    ] {
        assert_eq!(stored(&record(&field), cell), Ok(format!("{{\"v\":{json}}}")));
    }
}
