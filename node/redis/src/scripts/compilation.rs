//! Parses the shebang line of a script and compiles its source.

use std::sync::LazyLock;

use bytes::Bytes;
use meridian_node_server::redis_state::script_files::script_name;
use mlua::chunk::Compiler;

use crate::protocol::reply::Reply;

/// The flags that a script may declare in its shebang line. Other flags are rejected, so that a
/// misspelled `no-writes` does not allow writes.
const FLAGS: [&str; 5] = [
    "no-writes",
    "allow-oom",
    "allow-stale",
    "no-cluster",
    "allow-cross-slot-keys",
];

/// A script's source and its compiled bytecode.
#[derive(Debug)]
pub(super) struct Script {
    /// The SHA-1 of the source, which clients use to call the script.
    pub(super) name: String,
    pub(super) text: Bytes,
    /// The bytecode. It is always compiled on this node and never accepted from a client, because
    /// the VM does not verify it.
    pub(super) bytecode: Vec<u8>,
    /// Whether the script declares the `no-writes` flag.
    pub(super) is_read_only: bool,
}

impl Script {
    /// Compiles a script. This can be slow for a long source.
    pub(super) fn new(text: Bytes) -> Result<Self, Reply> {
        let (is_read_only, lua) = parse_shebang(&text)?;
        let bytecode = compile(lua).map_err(|error| {
            let message = error.to_string();
            let message = message.strip_prefix("syntax error: ").unwrap_or(&message);
            Reply::error(format!(
                "ERR Error compiling script (new function): {message}"
            ))
        })?;
        Ok(Self {
            name: script_name(&text),
            is_read_only,
            bytecode,
            text,
        })
    }
}

/// Compiles Lua source into bytecode, which is valid only in this process.
pub(super) fn compile(lua: &[u8]) -> mlua::Result<Vec<u8>> {
    static COMPILER: LazyLock<Compiler> = LazyLock::new(Compiler::new);
    COMPILER.compile(lua)
}

/// Parses an optional shebang line such as `#!lua flags=no-writes`. Returns whether the script is
/// read-only, and the remaining source. The line break is kept, so that line numbers do not change.
fn parse_shebang(text: &Bytes) -> Result<(bool, &[u8]), Reply> {
    let Some(rest) = text.strip_prefix(b"#!") else {
        return Ok((false, text));
    };
    let end = find_newline(rest).unwrap_or(rest.len());
    let (line, lua) = rest.split_at(end);
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_whitespace();
    if words.next() != Some("lua") {
        return Err(Reply::error(
            "ERR Unexpected engine in script shebang: only lua is known",
        ));
    }
    let mut is_read_only = false;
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
        is_read_only |= flags.split(',').any(|flag| flag == "no-writes");
    }
    Ok((is_read_only, lua))
}

fn find_newline(text: &[u8]) -> Option<usize> {
    text.iter().position(|byte| *byte == b'\n')
}
