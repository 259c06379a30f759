//! Recognizes the data files of Redis, and prints the commands that import them through a temporary `redis-server`.
//!
//! Redis is the only reader that follows every version of these formats and verifies their checksums.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use crate::app::App;
use crate::args::ImportArgs;
use crate::exit::Failure;
use crate::transfer::resume::is_stream;
use crate::transfer::source::shell_quote;

const MANIFEST_SUFFIX: &str = ".manifest";

#[derive(Debug, PartialEq, Eq)]
enum DataFile {
    Rdb,
    Aof,
    /// The directory of an append-only file of Redis 7 or later, and the name of that file.
    AofDirectory(PathBuf, String),
}

/// Fails with instructions if the argument of `kv import` is an RDB file or an append-only file.
pub(in crate::transfer) fn reject_data_file(
    app: &App<'_>,
    args: &ImportArgs,
) -> Result<(), Failure> {
    let Some(kind) = identify(&args.file).filter(|_| args.parsing.encoding.is_none()) else {
        return Ok(());
    };
    let path = args.file.to_string_lossy();
    let quoted = |path: &Path| shell_quote(&path.to_string_lossy());
    let aof = " --appendonly yes --aof-load-truncated no";
    let (description, copy, options) = match kind {
        DataFile::Rdb => (
            "a Redis RDB dump",
            format!("cp {} \"$dir/dump.rdb\"", quoted(&args.file)),
            String::new(),
        ),
        DataFile::Aof => (
            "a Redis append-only file",
            format!("cp {} \"$dir/appendonly.aof\"", quoted(&args.file)),
            aof.to_owned(),
        ),
        DataFile::AofDirectory(directory, name) => (
            "part of a Redis append-only directory",
            format!("cp -R {}/. \"$dir/appendonlydir\"", quoted(&directory)),
            format!("{aof} --appendfilename {}", shell_quote(&name)),
        ),
    };
    let word = |word: &String| {
        if *word == path {
            "\"redis+unix://$dir/socket?db=0\"".to_owned()
        } else {
            shell_quote(word)
        }
    };
    let import: Vec<_> = app.command_line.iter().map(word).collect();
    Err(Failure::usage(format!(
        "cannot import {path} directly, because it is {description}. These commands import its database 0 through a temporary \
         redis-server, which must be at least as new as the one that wrote it:\n\
         \n  dir=$(mktemp -d) && {copy}\
         \n  redis-server --dir \"$dir\" --port 0 --unixsocket \"$dir/socket\" --save '' --databases 1024 --loglevel warning{options} &\
         \n  while kill -0 $! && [ \"$(redis-cli -s \"$dir/socket\" ping 2>&1)\" != PONG ]; do sleep 1; done\
         \n  kv {}\
         \n  kill $! && wait $!; rm -r \"$dir\"",
        import.join(" ")
    )))
}

fn identify(path: &Path) -> Option<DataFile> {
    if path.is_dir() {
        return aof_directory(path);
    }
    let name = path
        .file_name()
        .filter(|_| !is_stream(path))?
        .to_string_lossy();
    let is_part = [MANIFEST_SUFFIX, ".incr.aof", ".base.aof", ".base.rdb"]
        .iter()
        .any(|suffix| name.ends_with(suffix));
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    if let Some(directory) = is_part.then(|| aof_directory(parent)).flatten() {
        return Some(directory);
    }
    let mut start = Vec::new();
    // If the file cannot be read, the import reports that.
    File::open(path)
        .ok()?
        .take(16)
        .read_to_end(&mut start)
        .ok()?;
    let is_rdb = (start.starts_with(b"REDIS0") || start.starts_with(b"VALKEY0"))
        && start.get(9).is_some_and(|byte| *byte >= 0xf0);
    match start.as_slice() {
        // An append-only file can start with an RDB dump, which is followed by later commands.
        _ if is_rdb && name.contains(".aof") => Some(DataFile::Aof),
        _ if is_rdb => Some(DataFile::Rdb),
        [b'*', b'0'..=b'9', b'\r', b'\n', b'$', ..] => Some(DataFile::Aof),
        _ => None,
    }
}

fn aof_directory(directory: &Path) -> Option<DataFile> {
    let mut names = directory
        .read_dir()
        .ok()?
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let name = names.find_map(|name| {
        name.strip_suffix(MANIFEST_SUFFIX)
            .filter(|name| name.contains("aof"))
            .map(str::to_owned)
    })?;
    Some(DataFile::AofDirectory(directory.to_owned(), name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_files_are_recognized_and_similar_text_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let identify_new = |name: &str, content: &[u8]| {
            std::fs::write(directory.path().join(name), content).unwrap();
            identify(&directory.path().join(name))
        };
        assert_eq!(
            identify_new("dump", b"REDIS0011\xfa\x09"),
            Some(DataFile::Rdb)
        );
        assert_eq!(
            identify_new("old.aof", b"REDIS0009\xfa\x09"),
            Some(DataFile::Aof)
        );
        assert_eq!(
            identify_new("log", b"*2\r\n$6\r\nSELECT"),
            Some(DataFile::Aof)
        );
        assert_eq!(identify_new("hosts.tsv", b"REDIS0001\tdb1\n"), None);
        assert_eq!(identify(directory.path()), None);
        let whole = Some(DataFile::AofDirectory(
            directory.path().to_owned(),
            "a.aof".to_owned(),
        ));
        assert_eq!(
            identify_new("a.aof.manifest", b"file a.aof.1.base.rdb"),
            whole
        );
        assert_eq!(
            identify_new("a.aof.1.base.rdb", b"REDIS0011\xfa\x09"),
            whole
        );
    }
}
