//! Parser for transaction scripts, which have one operation per line.

use bytes::Bytes;

/// A read or write operation in a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Get(Bytes),
    /// Reads all keys with this prefix.
    Scan(Bytes),
    Put(Bytes, Bytes),
    Delete(Bytes),
}

/// A parsed line of a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Line {
    /// A comment or an empty line.
    Blank,
    Step(Step),
    Commit,
    Abort,
}

/// The command that ends a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Commit,
    Abort,
}

/// A completely parsed script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Script {
    pub(super) steps: Vec<Step>,
    /// The final command, or `None` if the script has neither `commit` nor `abort`.
    pub(super) end: Option<End>,
}

pub(super) const COMMAND_SUMMARY: &str =
    "get KEY, scan [PREFIX], put KEY VALUE, delete KEY, commit, abort";

impl Step {
    pub(super) const fn is_write(&self) -> bool {
        match self {
            Self::Put(..) | Self::Delete(_) => true,
            Self::Get(_) | Self::Scan(_) => false,
        }
    }
}

pub(super) fn parse_line(line: &str) -> Result<Line, String> {
    let words = shlex::split(line).ok_or("the line has an unclosed quotation mark")?;
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let line = match words.as_slice() {
        [] => Line::Blank,
        ["get", key] => Line::Step(Step::Get(bytes(key))),
        ["scan"] => Line::Step(Step::Scan(Bytes::new())),
        ["scan", prefix] => Line::Step(Step::Scan(bytes(prefix))),
        ["put", key, value] => Line::Step(Step::Put(bytes(key), bytes(value))),
        ["delete", key] => Line::Step(Step::Delete(bytes(key))),
        ["commit"] => Line::Commit,
        ["abort"] => Line::Abort,
        _ => {
            return Err(format!(
                "invalid transaction command: expected one of {COMMAND_SUMMARY}"
            ));
        }
    };
    Ok(line)
}

/// Parses a complete script. No command may follow `commit` or `abort`.
pub(super) fn parse(text: &str) -> Result<Script, String> {
    let mut script = Script {
        steps: Vec::new(),
        end: None,
    };
    for (number, line) in (1..).zip(text.lines()) {
        let line_error = |problem: &str| format!("line {number}: {problem}");
        let line = parse_line(line).map_err(|problem| line_error(&problem))?;
        let ended = script.end.is_some();
        match line {
            Line::Blank => {}
            Line::Step(_) | Line::Commit | Line::Abort if ended => {
                return Err(line_error("no command may follow `commit` or `abort`"));
            }
            Line::Step(step) => script.steps.push(step),
            Line::Commit => script.end = Some(End::Commit),
            Line::Abort => script.end = Some(End::Abort),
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
            Step::Get(key("a")),
            Step::Put(key("b"), key("two words")),
            Step::Scan(key("")),
            Step::Scan(key("p")),
            Step::Delete(key("c")),
        ];
        let end = Some(End::Commit);
        assert_eq!(script, Ok(Script { steps, end }));
        assert_eq!(parse("get a\nabort").unwrap().end, Some(End::Abort));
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
