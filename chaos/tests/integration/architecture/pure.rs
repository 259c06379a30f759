//! What the pure crates may not touch.

use std::fs;

use super::{dependencies, root, sources};

/// Crates without clocks, threads, sockets, a runtime or chance of their own.
const PURE: &[&str] = &["node/core", "node/causal", "cli/backup"];

/// Words that no line of code of a pure crate holds.
const FORBIDDEN_WORDS: &[&str] = &[
    "tokio",
    "Instant",
    "SystemTime",
    "std::thread",
    "thread::",
    "std::net",
    "HashMap",
    "HashSet",
    "rand::rng",
    "thread_rng",
    "std::env",
    "std::fs",
    "std::process",
    "OsRng",
    "getrandom",
    ".await",
];

/// Dependencies that no pure crate declares.
const FORBIDDEN_CRATES: &[&str] = &[
    "tokio",
    "tonic",
    "futures",
    "async-trait",
    "getrandom",
    "mio",
    "socket2",
    "chrono",
];

/// Lines of code that hold a forbidden word; comments may name what is not used.
fn offences(file: &str, text: &str) -> Vec<String> {
    let code = text
        .lines()
        .enumerate()
        .filter(|(_, line)| !line.trim_start().starts_with("//"));
    let found = code.filter_map(|(number, line)| {
        let line = line.split("//").next().unwrap_or(line);
        let word = FORBIDDEN_WORDS.iter().find(|word| holds(line, word))?;
        Some(format!("{file}:{}: {word}: {}", number + 1, line.trim()))
    });
    found.collect()
}

/// Whether a line holds a word, not as part of a longer one.
fn holds(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let before = line.get(..at).and_then(|before| before.chars().next_back());
        let after = line
            .get(at + word.len()..)
            .and_then(|after| after.chars().next());
        let part = |c: Option<char>| c.is_some_and(|c| c.is_alphanumeric() || c == '_');
        !(part(before) && word.starts_with(char::is_alphanumeric)
            || part(after) && word.ends_with(char::is_alphanumeric))
    })
}

#[test]
fn pure_crates_have_no_clock_thread_socket_runtime_or_chance_of_their_own() {
    let mut found = Vec::new();
    for name in PURE {
        let mut files = Vec::new();
        sources(&root().join(name).join("src"), &mut files);
        assert!(!files.is_empty(), "{name} has sources");
        for file in files {
            let text = fs::read_to_string(&file).unwrap();
            found.extend(offences(&file.display().to_string(), &text));
        }
    }
    assert!(
        found.is_empty(),
        "forbidden in pure crates:\n{}",
        found.join("\n")
    );
}

#[test]
fn pure_crates_declare_no_runtime() {
    for name in PURE {
        for dependency in dependencies(name, &["dependencies", "build-dependencies"]) {
            assert!(
                !FORBIDDEN_CRATES.contains(&dependency.as_str()),
                "{name} depends on {dependency}"
            );
        }
    }
}

#[test]
fn a_forbidden_word_is_found_in_code_and_not_in_comments_or_longer_words() {
    assert_eq!(offences("f", "let t = Instant::now();").len(), 1);
    assert_eq!(offences("f", "use std::collections::HashMap;").len(), 1);
    assert_eq!(offences("f", "let mut rng = rand::rng();").len(), 1);
    assert!(offences("f", "// no Instant here\nlet x = 1; // nor SystemTime").is_empty());
    assert!(offences("f", "use rand::rngs::StdRng;").is_empty());
}
