//! A script as it was sent, and made ready to run.

use std::sync::LazyLock;

use bytes::Bytes;
use mlua::chunk::Compiler;

use crate::redis::reply::Reply;
use crate::script_files::name_of;

/// What a script may say of itself. A mistyped `no-writes` must not let it write.
const FLAGS: [&str; 5] = [
    "no-writes",
    "allow-oom",
    "allow-stale",
    "no-cluster",
    "allow-cross-slot-keys",
];

/// See the module.
#[derive(Debug)]
pub(super) struct Script {
    /// Its SHA-1: how clients call it.
    pub(super) name: String,
    pub(super) text: Bytes,
    /// Made here, never taken from a client: nothing checks it when it runs.
    pub(super) code: Vec<u8>,
    /// It says of itself that it changes nothing.
    pub(super) reads_only: bool,
}

impl Script {
    /// Takes a while where the text is long.
    pub(super) fn new(text: Bytes) -> Result<Self, Reply> {
        let (reads_only, lua) = without_first_line(&text)?;
        let code = compiled(lua).map_err(|error| {
            let why = error.to_string();
            let why = why.strip_prefix("syntax error: ").unwrap_or(&why);
            Reply::error(format!("ERR Error compiling script (new function): {why}"))
        })?;
        Ok(Self {
            name: name_of(&text),
            reads_only,
            code,
            text,
        })
    }
}

/// Code that runs only here.
pub(super) fn compiled(lua: &[u8]) -> mlua::Result<Vec<u8>> {
    static COMPILER: LazyLock<Compiler> = LazyLock::new(Compiler::new);
    COMPILER.compile(lua)
}

/// `#!lua flags=no-writes` may stand before the first line; the others keep their numbers.
fn without_first_line(text: &Bytes) -> Result<(bool, &[u8]), Reply> {
    let Some(rest) = text.strip_prefix(b"#!") else {
        return Ok((false, text));
    };
    let end = memchr(rest).unwrap_or(rest.len());
    let (line, lua) = rest.split_at(end);
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_whitespace();
    if words.next() != Some("lua") {
        return Err(Reply::error(
            "ERR Unexpected engine in script shebang: only lua is known",
        ));
    }
    let mut reads_only = false;
    for word in words {
        let Some(flags) = word.strip_prefix("flags=") else {
            return Err(Reply::error(format!(
                "ERR Unknown lua shebang option: {word}"
            )));
        };
        if let Some(flag) = flags
            .split_terminator(',')
            .find(|flag| !FLAGS.contains(flag))
        {
            return Err(Reply::error(format!(
                "ERR Unexpected flag in script shebang: {flag}"
            )));
        }
        reads_only |= flags.split(',').any(|flag| flag == "no-writes");
    }
    Ok((reads_only, lua))
}

fn memchr(text: &[u8]) -> Option<usize> {
    text.iter().position(|byte| *byte == b'\n')
}
