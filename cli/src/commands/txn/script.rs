//! Parser for transaction scripts, which have one operation per line.

use bytes::Bytes;
use meridian_client::collections::{CollectionType, Member, MemberOp};
use meridian_client::proto::kv::v1::member_op::Action;

use crate::args::BoundsArgs;

/// A read or write operation in a script.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ScriptStep {
    Get(Bytes),
    /// Reads all keys with this prefix.
    Scan(Bytes),
    Put(Bytes, Bytes),
    Delete(Bytes),
    /// Reads this many keys from the end of a prefix.
    Last(usize, Bytes),
    /// Increments a counter, or a field of a map.
    Add {
        key: Bytes,
        field: Option<Bytes>,
        by: i64,
        bounds: BoundsArgs,
    },
    Members(Bytes, Box<MemberOp>),
}

/// A parsed line of a script.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ScriptLine {
    /// A comment or an empty line.
    Blank,
    Step(ScriptStep),
    Commit,
    Abort,
}

/// The command that ends a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScriptEnd {
    Commit,
    Abort,
}

/// A completely parsed script.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct TransactionScript {
    pub(super) steps: Vec<ScriptStep>,
    /// The final command, or `None` if the script has neither `commit` nor `abort`.
    pub(super) end: Option<ScriptEnd>,
}

pub(super) const COMMAND_SUMMARY: &str = "get KEY, scan [PREFIX], last COUNT [PREFIX], put KEY VALUE, delete KEY, add KEY AMOUNT, map add, list push, set add, sorted-set add, commit, abort";

impl ScriptStep {
    pub(super) const fn is_write(&self) -> bool {
        match self {
            Self::Put(..) | Self::Delete(_) | Self::Add { .. } | Self::Members(..) => true,
            Self::Get(_) | Self::Scan(_) | Self::Last(..) => false,
        }
    }
}

pub(super) fn parse_line(line: &str) -> Result<ScriptLine, String> {
    let words = shlex::split(line).ok_or("the line has an unclosed quotation mark")?;
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let line = match words.as_slice() {
        [] => ScriptLine::Blank,
        ["get", key] => ScriptLine::Step(ScriptStep::Get(bytes(key))),
        ["scan"] => ScriptLine::Step(ScriptStep::Scan(Bytes::new())),
        ["scan", prefix] => ScriptLine::Step(ScriptStep::Scan(bytes(prefix))),
        ["put", key, value] => ScriptLine::Step(ScriptStep::Put(bytes(key), bytes(value))),
        ["delete", key] => ScriptLine::Step(ScriptStep::Delete(bytes(key))),
        ["last", count] => ScriptLine::Step(ScriptStep::Last(number(count)?, Bytes::new())),
        ["last", count, prefix] => {
            ScriptLine::Step(ScriptStep::Last(number(count)?, bytes(prefix)))
        }
        ["add", key, by, options @ ..] => {
            ScriptLine::Step(parse_add(bytes(key), None, by, options)?)
        }
        ["map", "add", key, field, by, options @ ..] => {
            ScriptLine::Step(parse_add(bytes(key), Some(bytes(field)), by, options)?)
        }
        [
            kind @ ("list" | "set" | "sorted-set"),
            action,
            key,
            member,
            rest @ ..,
        ] => {
            let op = parse_member_op(kind, action, bytes(member), rest)?;
            ScriptLine::Step(ScriptStep::Members(bytes(key), Box::new(op)))
        }
        ["commit"] => ScriptLine::Commit,
        ["abort"] => ScriptLine::Abort,
        _ => {
            return Err(format!(
                "invalid transaction command: expected one of {COMMAND_SUMMARY}"
            ));
        }
    };
    Ok(line)
}

fn number<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.parse()
        .map_err(|_invalid| format!("{text:?} is not a valid number"))
}

fn parse_add(
    key: Bytes,
    field: Option<Bytes>,
    by: &str,
    options: &[&str],
) -> Result<ScriptStep, String> {
    let (min, max) = match *options {
        [] => (None, None),
        ["--min", min] => (Some(min), None),
        ["--max", max] => (None, Some(max)),
        ["--min", min, "--max", max] | ["--max", max, "--min", min] => (Some(min), Some(max)),
        _ => return Err("only --min N and --max N may follow the amount".to_owned()),
    };
    let bounds = BoundsArgs {
        min: min.map(number).transpose()?,
        max: max.map(number).transpose()?,
    };
    Ok(ScriptStep::Add {
        key,
        field,
        by: number(by)?,
        bounds,
    })
}

fn parse_member_op(
    kind: &str,
    action: &str,
    value: Bytes,
    rest: &[&str],
) -> Result<MemberOp, String> {
    let (collection, action, score) = match (kind, action, rest) {
        ("list", "push", []) => (CollectionType::List, Action::Push, 0.0),
        ("set", "add", []) => (CollectionType::Set, Action::Add, 0.0),
        ("set", "remove", []) => (CollectionType::Set, Action::Remove, 0.0),
        ("sorted-set", "add", [score]) => (CollectionType::SortedSet, Action::Add, number(score)?),
        ("sorted-set", "remove", []) => (CollectionType::SortedSet, Action::Remove, 0.0),
        _ => return Err("expected list push KEY ELEMENT, set add|remove KEY MEMBER, sorted-set add KEY MEMBER SCORE or sorted-set remove KEY MEMBER".to_owned()),
    };
    Ok(MemberOp {
        members: vec![Member { value, score }],
        from_back: action == Action::Push,
        ..MemberOp::new(collection, action)
    })
}

/// Parses a complete script. No command may follow `commit` or `abort`.
pub(super) fn parse(text: &str) -> Result<TransactionScript, String> {
    let mut script = TransactionScript {
        steps: Vec::new(),
        end: None,
    };
    for (number, line) in (1..).zip(text.lines()) {
        let line_error = |problem: &str| format!("line {number}: {problem}");
        let line = parse_line(line).map_err(|problem| line_error(&problem))?;
        let ended = script.end.is_some();
        match line {
            ScriptLine::Blank => {}
            ScriptLine::Step(_) | ScriptLine::Commit | ScriptLine::Abort if ended => {
                return Err(line_error("no command may follow `commit` or `abort`"));
            }
            ScriptLine::Step(step) => script.steps.push(step),
            ScriptLine::Commit => script.end = Some(ScriptEnd::Commit),
            ScriptLine::Abort => script.end = Some(ScriptEnd::Abort),
        }
    }
    Ok(script)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Bytes {
        Bytes::copy_from_slice(text.as_bytes())
    }

    #[test]
    fn script_with_comments_and_quotes_parses() {
        let script = parse("# move\nget a\n\nput b 'two words'\nscan\nscan p\ndelete c\ncommit\n#");
        let steps = vec![
            ScriptStep::Get(key("a")),
            ScriptStep::Put(key("b"), key("two words")),
            ScriptStep::Scan(key("")),
            ScriptStep::Scan(key("p")),
            ScriptStep::Delete(key("c")),
        ];
        let end = Some(ScriptEnd::Commit);
        assert_eq!(script, Ok(TransactionScript { steps, end }));
        assert_eq!(parse("get a\nabort").unwrap().end, Some(ScriptEnd::Abort));
        assert_eq!(parse("").unwrap().end, None);
    }

    #[test]
    fn invalid_line_is_reported_with_its_line_number() {
        for bad in [
            "get",
            "get a b",
            "put a",
            "frobnicate",
            "put 'a b",
            "commit now",
        ] {
            let error = parse(&format!("get a\n{bad}\ncommit")).unwrap_err();
            assert!(error.starts_with("line 2: "), "{bad}: {error}");
        }
        assert!(parse("commit\nget a").is_err());
        assert!(parse("abort\ncommit").is_err());
    }
}
