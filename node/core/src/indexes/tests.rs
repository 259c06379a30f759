//! Pins the terms of values. They are stored, so an update of the JSON parser must not change any of them.

use bytes::Bytes;
use meridian_causal::Content;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::position::{self, Position};
use super::{decimal, terms};
use crate::catalog::indexes::IndexDefinition;

fn terms_of(fields: &[&str], value: impl AsRef<[u8]>) -> Vec<Vec<u8>> {
    let definition = IndexDefinition::parse("", fields).unwrap();
    let content = Content::Value(Bytes::copy_from_slice(value.as_ref()));
    terms::of_content(definition.fields(), &content)
}

/// Returns the terms of text fields, with `|` after each value, and `!` for the reserved term.
fn texts(fields: &[&str], value: impl AsRef<[u8]>) -> Vec<String> {
    let print = |term: Vec<u8>| match &term[..] {
        [0] => "!".to_owned(),
        _ => String::from_utf8_lossy(&term[1..]).replace("\0\x01", "|"),
    };
    terms_of(fields, value).into_iter().map(print).collect()
}

#[test]
fn json_values_have_their_pinned_terms() {
    let cases: &[(&str, &[&str])] = &[
        (r#"{"a":"x"}"#, &["x|"]),
        (
            " {\n\"\\u0061\" :\t\"\\u00e9\\ud83d\\ude00\\n\" } ",
            &["é😀\n|"],
        ),
        (r#"{"a":""}"#, &["|"]),
        (r#"{"a": 1.50E+2 }"#, &["1.50E+2|"]),
        (r#"{"a":true}"#, &["true|"]),
        (r#"{"a":"x","a":"y"}"#, &["y|"]),
        (r#"{"a":"x","a":null}"#, &[]),
        (r#"{"a":[ "x", null, 2 ]}"#, &["x|", "2|"]),
        (r#"{"a":"x","b":1e999,"c":"\ud800"}"#, &["x|"]),
        (r#"{"a":[]}"#, &[]),
        (r#"{"A":"x","b":{"a":"x"}}"#, &[]),
        (r#"[{"a":"x"}]"#, &[]),
        ("17", &[]),
    ];
    for (value, expected) in cases {
        assert_eq!(texts(&["a:text"], value), *expected, "{value}");
    }
}

#[test]
fn value_that_cannot_be_indexed_has_the_reserved_term() {
    let long = json!({"a": "x".repeat(257)}).to_string();
    let many = json!({"a": (0..65).collect::<Value>()}).to_string();
    let cases: &[&[u8]] = &[
        b"",
        b"text",
        br#"{"a":"x""#,
        br#"{"a":"x"} 1"#,
        br#"{"a":"x",}"#,
        br#"{"a":"x","b":NaN}"#,
        br#"{"a":"x","b":01}"#,
        br#"{"a":"x","b":"\q"}"#,
        br#"{"a":"x","\ud800":1}"#,
        b"{\"a\":\"x\",\"b\":\"\n\"}",
        b"{\"a\":\"x\",\"b\":\"\xff\"}",
        b"\xef\xbb\xbf{\"a\":\"x\"}",
        br#"{"a":"\ud800"}"#,
        br#"{"a":{}}"#,
        br#"{"a":["x",["y"]]}"#,
        long.as_bytes(),
        many.as_bytes(),
    ];
    for value in cases {
        assert_eq!(texts(&["a:text"], value), ["!"], "{}", value.escape_ascii());
    }
    assert_eq!(texts(&["a:number"], r#"{"a":true}"#), ["!"]);
}

#[test]
fn fields_combine_unless_one_is_missing() {
    let fields = ["a.b:text", "a.c:text"];
    let both = r#"{"a":[{"b":1,"c":"x"},7,{"b":2}]}"#;
    assert_eq!(texts(&fields, both), ["1|x|", "2|x|"]);
    assert_eq!(texts(&fields, r#"{"a":{"b":{}}}"#), [""; 0]);

    let square = |side| {
        json!({"a": {"b": (0..side).collect::<Value>(), "c": (0..side).collect::<Value>()}})
            .to_string()
    };
    assert_eq!(texts(&fields, square(8)).len(), 64);
    assert_eq!(texts(&fields, square(9)), ["!"]);
}

#[test]
fn deep_member_does_not_hide_the_indexed_one() {
    let value = format!(
        r#"{{"b":{}{},"a":"x"}}"#,
        "[".repeat(400_000),
        "]".repeat(400_000)
    );
    assert_eq!(texts(&["a:text"], value), ["x|"]);
}

#[test]
fn numbers_have_their_pinned_encoding() {
    let term = |number: &str| terms_of(&["a:number"], format!(r#"{{"a":{number}}}"#)).concat();
    assert_eq!(term("12.50"), b"\x01\x03\x80\x02125\0\x01");
    assert_eq!(term("\"-0.5\""), b"\x01\x01\x7f\xff\xca\xff\0\x01");
    assert_eq!(term("0.5"), b"\x01\x03\x80\0\xff5\0\x01");
    assert_eq!(term("-0"), b"\x01\x02\0\x01");
}

#[test]
fn numbers_are_compared_exactly() {
    let encode = |text: &str| decimal::encode(text.as_bytes()).unwrap();
    for equal in ["1.0", "+1", "001", "10e-1", ".1E1", "1."] {
        assert_eq!(encode(equal), encode("1"), "{equal}");
    }

    let ascending = [
        "-1e400",
        "-10",
        "-1.55",
        "-1.5",
        "-1e-400",
        "0",
        "1e-400",
        "9",
        "18446744073709551614",
        "18446744073709551615",
    ];
    assert!(ascending.map(encode).is_sorted_by(|a, b| a < b));
}

#[test]
fn other_text_is_no_number() {
    for text in [
        "", "-", ".", "e1", "1e", "--1", "1.2.3", " 1", "1_0", "0x1", "inf", "1e40000", "10e32767",
        "١",
    ] {
        assert_eq!(decimal::encode(text.as_bytes()), None, "{text}");
    }
}

#[test]
fn query_with_too_many_or_invalid_values_is_rejected() {
    let definition = IndexDefinition::parse("", &["a:number"]).unwrap();
    let range = |equal: &[&'static str], from: Option<&[u8]>| {
        let equal: Vec<Bytes> = equal.iter().map(|value| Bytes::from(*value)).collect();
        terms::range(&definition, &equal, (from, None))
    };

    assert!(range(&["1"], None).is_ok() && range(&[], Some(b"1")).is_ok());
    assert!(range(&["1", "2"], None).is_err() && range(&["1"], Some(b"1")).is_err());
    assert!(range(&["one"], None).is_err() && range(&[], Some(&[b'1'; 257])).is_err());
}

#[test]
fn truncated_position_is_damage() {
    let definition = IndexDefinition::parse("{*}", &["a:text"]).unwrap();
    for position in [
        &b""[..],
        b"t\0\x01",
        b"t\0\x01\x01x",
        b"t\0\x01\x07x\0\x01k",
    ] {
        assert!(Position::parse(&definition, position).is_err());
    }
}

fn any_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        "[a-c\"\\\\\né]{0,4}".prop_map(Value::from),
    ];
    leaf.prop_recursive(4, 24, 3, |inner| {
        prop_oneof![
            1 => prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            3 => prop::collection::vec(("[ab]", inner), 0..4).prop_map(Value::from_iter),
        ]
    })
}

/// Returns the texts of the path `a.b`, from the tree of the value.
fn texts_from_tree(value: &Value) -> Vec<String> {
    let elements = |value: &Value| {
        value
            .as_array()
            .cloned()
            .unwrap_or_else(|| vec![value.clone()])
    };
    let parents = elements(&value["a"]);
    let leaves = parents.iter().flat_map(|parent| elements(&parent["b"]));
    let printed = leaves
        .filter(|leaf| !leaf.is_null())
        .map(|leaf| match leaf {
            Value::String(text) => Some(format!("{text}|")),
            Value::Array(_) | Value::Object(_) => None,
            Value::Null | Value::Bool(_) | Value::Number(_) => Some(format!("{leaf}|")),
        });
    printed
        .collect::<Option<_>>()
        .unwrap_or_else(|| vec!["!".to_owned()])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn search_agrees_with_the_tree_of_a_value_and_of_its_mutations(inner in any_json(), at in any::<prop::sample::Index>(), byte in "[ \"\\\\,:{}\\[\\]ab]") {
        let mut text = serde_json::to_vec_pretty(&json!({"a": inner})).unwrap();
        for _ in 0..2 {
            let expected = serde_json::from_slice(&text).map_or_else(|_| vec!["!".to_owned()], |tree| texts_from_tree(&tree));
            prop_assert_eq!(texts(&["a.b:text"], &text), expected, "{}", text.escape_ascii());
            *at.get_mut(&mut text) = byte.as_bytes()[0];
        }
    }

    #[test]
    fn positions_sort_by_tag_then_fields_then_key(entries in prop::array::uniform2(("[a\0\x01]{1,2}", "[a\0\x01]{0,2}", -2_000..2_000_i32, "[a\0]{0,2}"))) {
        let fields = ["t:text", "n:number"];
        let definition = IndexDefinition::parse("{*}/", &fields).unwrap();
        let [first, second] = entries.each_ref().map(|(tag, text, number, name)| {
            let value = json!({"t": text, "n": format!("{number}e-2")}).to_string();
            let (term, key) = (terms_of(&fields, value).concat(), format!("{{{tag}}}/{name}"));
            let encoded = position::encode(&definition, &term, key.as_bytes());

            let parts = Position::parse(&definition, &encoded).unwrap();
            assert_eq!((parts.term, parts.key), (&term[..], key.as_bytes()));
            encoded
        });
        prop_assert_eq!(first.cmp(&second), entries[0].cmp(&entries[1]));
    }
}
