use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::*;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Line {
    #[serde(alias = "sku")]
    id: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Plain {
    Add { lines: Vec<Line>, total: Option<i128> },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Add { lines: Vec<Line> },
    Clear,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Flattened {
    #[serde(flatten)]
    line: Line,
}

fn error_of<T: Serialize + DeserializeOwned + std::fmt::Debug>(json: &str) -> String {
    parse::<T>("command", json.as_bytes()).unwrap_err().to_json()
}

#[test]
fn an_unknown_field_is_refused_by_name_in_every_form_of_type() {
    let lines = r#"[{"id": 1, "note": null}, {"sku": 2}, {"id": 3, "Note": "x"}]"#;
    for error in [
        error_of::<Plain>(&format!(r#"{{"Add": {{"lines": {lines}}}}}"#)),
        error_of::<Tagged>(&format!(r#"{{"type": "Add", "lines": {lines}}}"#)),
        error_of::<Tagged>(r#"{"type": "Clear", "Note": 1}"#),
        error_of::<Flattened>(r#"{"id": 3, "Note": "x"}"#),
    ] {
        assert!(error.contains("unknown field `Note`"), "{error}");
    }
}

#[test]
fn an_alias_and_a_skipped_field_are_known() {
    let lines = || vec![Line { id: 1, note: None }];
    let json = br#"{"type": "Add", "lines": [{"sku": 1, "note": null}]}"#;
    assert_eq!(parse::<Tagged>("command", json).unwrap(), Tagged::Add { lines: lines() });
    let json = br#"{"Add": {"lines": [{"sku": 1, "note": null}]}}"#;
    assert_eq!(
        parse::<Plain>("command", json).unwrap(),
        Plain::Add { lines: lines(), total: None }
    );
    let any: Value = parse("command", br#"{"a/b": ["9007199254740993", null]}"#).unwrap();
    assert_eq!(any, serde_json::json!({"a/b": ["9007199254740993", null]}));
}

#[test]
fn an_integer_may_be_a_string() {
    let (id, total) = (u64::MAX, i128::MIN);
    let lines = || vec![Line { id, note: None }];
    for quote in ["", "\""] {
        let line = format!(r#"[{{"id": {quote}{id}{quote}}}]"#);
        let json = format!(r#"{{"Add": {{"lines": {line}, "total": {quote}{total}{quote}}}}}"#);
        let expected = Plain::Add { lines: lines(), total: Some(total) };
        assert_eq!(parse::<Plain>("command", json.as_bytes()).unwrap(), expected);
        let json = format!(r#"{{"type": "Add", "lines": {line}}}"#);
        assert_eq!(
            parse::<Tagged>("command", json.as_bytes()).unwrap(),
            Tagged::Add { lines: lines() }
        );
    }
    for json in [r#""1.5""#, "1.5", r#""""#, "-1", r#""18446744073709551616""#, "[1]"] {
        assert!(error_of::<u64>(json).contains("expected u64"), "{json}");
    }
}

#[test]
fn only_the_integers_that_javascript_would_round_become_strings() {
    let value = (1_u64 << 53, (1_i64 << 53) - 1, -1_i128 << 53, BTreeMap::from([(u64::MAX, 1)]));
    let json = Style { quotes_large_integers: true }.to_vec(&value).unwrap();
    let expected =
        r#"["9007199254740992",9007199254740991,"-9007199254740992",{"18446744073709551615":1}]"#;
    assert_eq!(String::from_utf8(json).unwrap(), expected);
    assert_eq!(Style::default().to_vec(&value).unwrap(), serde_json::to_vec(&value).unwrap());
}

#[test]
fn deep_nesting_is_refused() {
    assert!(error_of::<Value>(&"[".repeat(1 << 20)).contains("recursion limit"));
}

#[test]
fn large_digits_stay_a_string_where_the_type_takes_one() {
    #[derive(Debug, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Payment {
        Card { label: String, extra: Value, number: u64, other: i64 },
    }
    let json = r#"{"type":"Card","label":"9007199254740995","extra":"9007199254740993","#;
    let quoted = format!(r#"{json}"number":"9007199254740993","other":"-9007199254740993"}}"#);
    let payment = parse::<Payment>("command", quoted.as_bytes()).unwrap();
    let expected = format!(r#"{json}"number":9007199254740993,"other":-9007199254740993}}"#);
    assert_eq!(serde_json::to_string(&payment).unwrap(), expected);
}

#[test]
fn a_struct_may_have_its_tag() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    struct Add {
        amount: u8,
    }
    assert_eq!(
        parse::<Add>("command", br#"{"type": "Add", "amount": 1}"#).unwrap(),
        Add { amount: 1 }
    );
    assert!(error_of::<Add>(r#"{"type": "Sub", "amount": 1}"#).contains("unknown field `type`"));
}
