//! Parses a line of `kv shell` input.

/// A parsed line of shell input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ShellLine {
    /// A comment, an empty line, or a line that is disabled by a leading `!`.
    Blank,
    /// `use [ZONE]`: sends later commands to this zone, or to any zone if `None`.
    Use(Option<String>),
    /// `expect TEXT`: fails unless the output of the previous command contains the text.
    Expect(String),
    /// `kill NODE`: kills a demo node to simulate a crash.
    Kill(String),
    /// `start NODE`: restarts a demo node.
    Start(String),
    Help,
    Exit,
    /// The arguments of a regular `kv` command.
    Command(Vec<String>),
}

/// Built-in commands that are shorthand for `kv fault VERB`.
const FAULT_VERBS: [&str; 4] = ["block", "heal", "delay", "loss"];

pub(super) fn parse(line: &str) -> Result<ShellLine, String> {
    let line = strip_prompt(line.trim());
    if line.is_empty() || line.starts_with('#') || line.starts_with('!') {
        return Ok(ShellLine::Blank);
    }
    if let Some(text) = line.strip_prefix("expect ") {
        return Ok(ShellLine::Expect(strip_quotes(text.trim()).to_owned()));
    }
    let mut words = shlex::split(line).ok_or("the line has an unclosed quotation mark")?;
    if words.first().is_some_and(|word| word == "kv") {
        words.remove(0);
    }
    let args: Vec<&str> = words.iter().skip(1).map(String::as_str).collect();
    let Some(verb) = words.first().map(String::as_str) else {
        return Ok(ShellLine::Blank);
    };
    match (verb, args.as_slice()) {
        ("use", []) => Ok(ShellLine::Use(None)),
        ("use", [zone]) if !zone.is_empty() => Ok(ShellLine::Use(Some((*zone).to_owned()))),
        ("use", _) => Err("usage: use ZONE".to_owned()),
        ("expect", _) => Err("usage: expect TEXT".to_owned()),
        ("kill", [node]) => Ok(ShellLine::Kill((*node).to_owned())),
        ("kill", _) => Err("usage: kill NODE".to_owned()),
        ("start", [node]) => Ok(ShellLine::Start((*node).to_owned())),
        ("start", _) => Err("usage: start NODE".to_owned()),
        ("help", []) => Ok(ShellLine::Help),
        ("exit" | "quit", []) => Ok(ShellLine::Exit),
        (verb, _) if FAULT_VERBS.contains(&verb) => {
            words.insert(0, "fault".to_owned());
            Ok(ShellLine::Command(words))
        }
        _ => Ok(ShellLine::Command(words)),
    }
}

/// Removes a leading prompt (`kv> `, `us-east> ` or `> `), which is often copied from the
/// documentation along with the command.
fn strip_prompt(line: &str) -> &str {
    let is_name_char = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
    match line.split_once('>') {
        Some((name, "")) if name.chars().all(is_name_char) => "",
        Some((name, rest)) if name.chars().all(is_name_char) && rest.starts_with(' ') => {
            rest.trim_start()
        }
        Some(_) | None => line,
    }
}

/// Removes quotation marks that enclose the entire text.
fn strip_quotes(text: &str) -> &str {
    let inner = |mark: char| {
        text.strip_prefix(mark)
            .and_then(|rest| rest.strip_suffix(mark))
    };
    inner('"').or_else(|| inner('\'')).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(words: &[&str]) -> ShellLine {
        ShellLine::Command(words.iter().map(|word| (*word).to_owned()).collect())
    }

    #[test]
    fn comments_and_disabled_lines_are_ignored() {
        for line in ["", "   ", "# put a b", "!put a b", "  ! kill n1", "kv"] {
            assert_eq!(parse(line), Ok(ShellLine::Blank), "{line:?}");
        }
    }

    #[test]
    fn builtin_commands_are_recognized() {
        assert_eq!(
            parse("use eu-west"),
            Ok(ShellLine::Use(Some("eu-west".to_owned())))
        );
        assert_eq!(parse("use"), Ok(ShellLine::Use(None)));
        assert_eq!(parse("kill n1"), Ok(ShellLine::Kill("n1".to_owned())));
        assert_eq!(parse("start n1"), Ok(ShellLine::Start("n1".to_owned())));
        assert_eq!(parse(" quit "), Ok(ShellLine::Exit));
    }

    #[test]
    fn fault_verbs_work_without_the_fault_prefix() {
        assert_eq!(
            parse("block a b"),
            Ok(command(&["fault", "block", "a", "b"]))
        );
        assert_eq!(parse("heal"), Ok(command(&["fault", "heal"])));
    }

    #[test]
    fn every_other_line_is_a_command_with_or_without_kv() {
        assert_eq!(parse("put k 'a b'"), Ok(command(&["put", "k", "a b"])));
        assert_eq!(
            parse("kv get k --json"),
            Ok(command(&["get", "k", "--json"]))
        );
    }

    #[test]
    fn copied_prompt_is_stripped() {
        for prompt in ["kv> ", "us-east> ", "> ", "> kv ", "kv> kv "] {
            let line = format!("{prompt}put k 'a> b'");
            assert_eq!(parse(&line), Ok(command(&["put", "k", "a> b"])), "{line}");
        }
        assert_eq!(parse("kv>"), Ok(ShellLine::Blank));
        assert_eq!(parse("put k> v"), Ok(command(&["put", "k>", "v"])));
        assert_eq!(
            parse("expect a> b"),
            Ok(ShellLine::Expect("a> b".to_owned()))
        );
    }

    #[test]
    fn expect_takes_the_rest_of_the_line() {
        let expected = |text: &str| Ok(ShellLine::Expect(text.to_owned()));
        assert_eq!(parse("expect 2 siblings"), expected("2 siblings"));
        assert_eq!(parse("expect \"it's\""), expected("it's"));
        assert_eq!(parse("expect don't # know"), expected("don't # know"));
    }

    #[test]
    fn malformed_lines_are_rejected() {
        for line in [
            "put k 'open",
            "expect",
            "kill",
            "kill a b",
            "start",
            "use a b",
            "use ''",
        ] {
            assert!(parse(line).is_err(), "{line:?}");
        }
    }
}
