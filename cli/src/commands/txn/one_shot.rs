//! Parses a one-shot transaction (comparisons, and the operations to run if they hold or fail) from
//! a JSON object, and sends it as a single request.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use meridian_client::{Action, Compare, Context, Intent, Transaction};
use serde::Deserialize;

use super::output;
use crate::app::App;
use crate::args::TxnArgs;
use crate::exit::{CommandResult, CommandStatus, Failure};

pub(super) async fn run(app: &mut App<'_>, args: &TxnArgs, text: &str) -> CommandResult {
    if args.read_only {
        return Err(Failure::usage(
            "--read-only applies only to line-by-line transaction scripts, not to a JSON transaction",
        ));
    }
    if args.max_duration.is_some() {
        app.out.hint("note: --max-duration has no effect on a JSON transaction, which is one request: use --timeout");
    }
    let mut transaction = parse(text)
        .map_err(Failure::Usage)?
        .options(args.options())
        .level(args.write_level.unwrap_or_default());
    if let Some(op_id) = args.op_id {
        transaction = transaction.op_id(op_id);
    }
    app.check_retry(args.op_id).await?;
    let client = app.client().await?;
    let outcome = Box::pin(client.transact(transaction)).await?;
    output::print_outcome(app.out, &outcome)?;
    Ok(CommandStatus::Success)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TransactionJson {
    #[serde(default)]
    compare: Vec<CompareJson>,
    #[serde(default)]
    then: Vec<ActionJson>,
    #[serde(default, rename = "else")]
    otherwise: Vec<ActionJson>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CompareJson {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    absent: Option<bool>,
    exists: Option<bool>,
    context: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ActionJson {
    get: Option<String>,
    get_base64: Option<String>,
    put: Option<String>,
    put_base64: Option<String>,
    delete: Option<String>,
    delete_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    overwrite: Option<bool>,
    if_absent: Option<bool>,
    if_value: Option<String>,
    if_value_base64: Option<String>,
    context: Option<String>,
    if_context: Option<String>,
}

/// Parses a transaction from its JSON form.
fn parse(text: &str) -> Result<Transaction, String> {
    let parsed: TransactionJson =
        serde_json::from_str(text).map_err(|error| format!("invalid JSON transaction: {error}"))?;
    let mut transaction = Transaction::new();
    for (position, compare) in (1..).zip(parsed.compare) {
        let compare = compare
            .into_compare()
            .map_err(|problem| item_error("compare", position, &problem))?;
        transaction = transaction.when(compare);
    }
    for (position, action) in (1..).zip(parsed.then) {
        let action = action
            .into_action()
            .map_err(|problem| item_error("then", position, &problem))?;
        transaction = transaction.then(action);
    }
    for (position, action) in (1..).zip(parsed.otherwise) {
        let action = action
            .into_action()
            .map_err(|problem| item_error("else", position, &problem))?;
        transaction = transaction.otherwise(action);
    }
    Ok(transaction)
}

fn item_error(list: &str, position: u32, problem: &str) -> String {
    format!("invalid transaction: `{list}` item {position}: {problem}")
}

impl CompareJson {
    fn into_compare(self) -> Result<Compare, String> {
        let key = text_or_base64("key", self.key, self.key_base64)?
            .ok_or("the field `key` or `key_base64` is required")?;
        let value = text_or_base64("value", self.value, self.value_base64)?;
        let absent = parse_flag("absent", self.absent)?;
        let exists = parse_flag("exists", self.exists)?;
        let usage = "a comparison needs exactly one of the fields `value`, `absent`, `exists` and `context`";
        match (value, absent, exists, self.context) {
            (Some(value), false, false, None) => Ok(Compare::value(key, value)),
            (None, true, false, None) => Ok(Compare::absent(key)),
            (None, false, true, None) => Ok(Compare::exists(key)),
            (None, false, false, Some(token)) => Ok(Compare::context(key, parse_context(&token)?)),
            _ => Err(usage.to_owned()),
        }
    }
}

impl ActionJson {
    fn into_action(mut self) -> Result<Action, String> {
        let intent = self.take_intent()?;
        let get = text_or_base64("get", self.get, self.get_base64)?;
        let put = text_or_base64("put", self.put, self.put_base64)?;
        let delete = text_or_base64("delete", self.delete, self.delete_base64)?;
        let value = text_or_base64("value", self.value, self.value_base64)?;
        match (get, put, delete, value) {
            (Some(key), None, None, None) if intent == Intent::Blind => Ok(Action::Get(key)),
            (Some(_), None, None, None) => Err(
                "the fields `overwrite`, `if_absent`, `if_value`, `context` and `if_context` apply only to `put` and `delete`: remove \
                 them from the `get` operation"
                    .to_owned(),
            ),
            (None, Some(key), None, Some(value)) => Ok(Action::Put { key, value, intent }),
            (None, Some(_), None, None) => {
                Err("`put` requires the field `value` or `value_base64`".to_owned())
            }
            (None, None, Some(key), None) => Ok(Action::Delete { key, intent }),
            _ => Err(
                "specify exactly one of `get`, `put` and `delete`, and use `value` only with `put`"
                    .to_owned(),
            ),
        }
    }

    fn take_intent(&mut self) -> Result<Intent, String> {
        let mut intents = Vec::new();
        if parse_flag("overwrite", self.overwrite)? {
            intents.push(Intent::Overwrite);
        }
        if parse_flag("if_absent", self.if_absent)? {
            intents.push(Intent::IfAbsent);
        }
        if let Some(value) = text_or_base64(
            "if_value",
            self.if_value.take(),
            self.if_value_base64.take(),
        )? {
            intents.push(Intent::IfValue(value));
        }
        if let Some(token) = &self.context {
            intents.push(Intent::Context(parse_context(token)?));
        }
        if let Some(token) = &self.if_context {
            intents.push(Intent::IfContext(parse_context(token)?));
        }
        match (intents.pop(), intents.is_empty()) {
            (None, _) => Ok(Intent::Blind),
            (Some(only), true) => Ok(only),
            (Some(_), false) => Err("specify at most one of `overwrite`, `if_absent`, `if_value`, `context` and `if_context`".to_owned()),
        }
    }
}

/// Returns whether a boolean field is set. An explicit `false` is rejected, because it is more
/// likely a mistake than a way to omit the field.
fn parse_flag(name: &str, given: Option<bool>) -> Result<bool, String> {
    match given {
        Some(false) => Err(format!("`{name}` must be true or omitted")),
        Some(true) => Ok(true),
        None => Ok(false),
    }
}

fn parse_context(token: &str) -> Result<Context, String> {
    token
        .parse()
        .map_err(|error| format!("invalid causal context: {error}"))
}

fn text_or_base64(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(base64)) => match BASE64.decode(&base64) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(format!("`{name}_base64` is not valid base64: {error}")),
        },
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(format!(
            "specify either `{name}` or `{name}_base64`, not both"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example_from_the_help_text_parses() {
        let text = r#"{"compare":[{"key":"a","value":"1"},{"key":"b","absent":true},
            {"key":"c","exists":true},{"key":"d","context":"AAEC"}],
            "then":[{"put":"a","value":"2"},{"get":"b"},{"delete":"c"}],"else":[{"get":"a"}]}"#;
        let token: Context = "AAEC".parse().unwrap();
        let expected = Transaction::new()
            .when(Compare::value("a", "1"))
            .when(Compare::absent("b"))
            .when(Compare::exists("c"))
            .when(Compare::context("d", token))
            .then(Action::put("a", "2"))
            .then(Action::get("b"))
            .then(Action::delete("c"))
            .otherwise(Action::get("a"));
        assert_eq!(parse(text), Ok(expected));
    }

    #[test]
    fn base64_fields_and_write_conditions_parse() {
        let text = r#"{"compare":[{"key_base64":"/w==","value_base64":"/g=="}],
            "then":[{"put_base64":"/w==","value":"x","if_value_base64":"/g=="},
                    {"delete":"d","if_absent":true}, {"put":"e","value":"","overwrite":true}]}"#;
        let bytes = |byte: u8| Bytes::copy_from_slice(&[byte]);
        let expected = Transaction::new()
            .when(Compare::value(bytes(0xff), bytes(0xfe)))
            .then(Action::Put {
                key: bytes(0xff),
                value: "x".into(),
                intent: Intent::IfValue(bytes(0xfe)),
            })
            .then(Action::Delete {
                key: "d".into(),
                intent: Intent::IfAbsent,
            })
            .then(Action::Put {
                key: "e".into(),
                value: Bytes::new(),
                intent: Intent::Overwrite,
            });
        assert_eq!(parse(text), Ok(expected));
    }

    #[test]
    fn invalid_transaction_is_rejected_with_the_error_position() {
        for (text, position) in [
            (r#"{"compare":[{"key":"a"}]}"#, "`compare` item 1"),
            (r#"{"compare":[{"value":"a"}]}"#, "`compare` item 1"),
            (
                r#"{"compare":[{"key":"a","absent":false}]}"#,
                "`compare` item 1",
            ),
            (
                r#"{"compare":[{"key":"a","absent":true,"value":"1"}]}"#,
                "`compare` item 1",
            ),
            (r#"{"then":[{"get":"a"},{"put":"a"}]}"#, "`then` item 2"),
            (
                r#"{"then":[{"get":"a","put":"b","value":""}]}"#,
                "`then` item 1",
            ),
            (
                r#"{"then":[{"get":"a","if_absent":true}]}"#,
                "`then` item 1",
            ),
            (r#"{"then":[{"delete":"a","value":"1"}]}"#, "`then` item 1"),
            (
                r#"{"then":[{"delete":"a","if_absent":true,"overwrite":true}]}"#,
                "`then` item 1",
            ),
            (r#"{"else":[{}]}"#, "`else` item 1"),
            (r#"{"then":[{"get_base64":"!"}]}"#, "get_base64"),
            (r#"{"otherwise":[]}"#, "unknown field"),
            (r#"{"then":[{"gets":"a"}]}"#, ""),
            (r#"{"then":[]} tail"#, "trailing"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(position), "{text}: {error}");
        }
    }
}
