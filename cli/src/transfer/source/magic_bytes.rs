//! Recognizes unsupported file types by their first bytes, so that the error can name the type and
//! explain how to convert the file.

use super::byte_stats::ByteStats;

/// A file signature: the offset of the magic bytes, the magic bytes, and a description of the file
/// type with advice for the user.
type FileSignature = (usize, &'static [u8], &'static str);

const SQL_DUMP: &str = "an SQL dump; export the table as CSV or JSON instead (for SQLite: `sqlite3 -csv -header :memory: '.read FILE' \
    'select * from TABLE' >table.csv`)";

/// Document formats that are zip archives, each identified by a string that occurs in the archive's
/// first entries.
const ZIP_FORMATS: [(&[u8], &str); 5] = [
    (
        b"xl/",
        "an Excel workbook (xlsx); save it as CSV and import that file",
    ),
    (
        b"application/vnd.oasis.opendocument.spreadsheet",
        "an OpenDocument spreadsheet (ods); save it as CSV and import that file",
    ),
    (
        b"word/",
        "a Word document; save its table as CSV and import that file",
    ),
    (
        b"ppt/",
        "a PowerPoint presentation, not a CSV, TSV or JSON file",
    ),
    (
        b"Index/",
        "a Numbers or Pages document; export it as CSV and import that file",
    ),
];

const BINARY_FORMATS: [FileSignature; 23] = [
    (
        0,
        b"\xd0\xcf\x11\xe0",
        "an Excel workbook (xls); save it as CSV and import that file",
    ),
    (
        0,
        b"SQLite format 3\0",
        "an SQLite database; convert it to CSV with `sqlite3 -csv -header FILE 'select KEY_COLUMN as key, \
         VALUE_COLUMN as value from TABLE'`",
    ),
    (
        0,
        b"PAR1",
        "a Parquet file; convert it to CSV or JSON Lines",
    ),
    (
        0,
        b"ARROW1",
        "an Arrow file; convert it to CSV or JSON Lines",
    ),
    (0, b"ORC", "an ORC file; convert it to CSV or JSON Lines"),
    (0, b"Obj\x01", "an Avro file; convert it to JSON Lines"),
    (
        0,
        b"REDIS0",
        "a Redis RDB dump; save it as an uncompressed file, for which `kv import FILE` prints the commands that import it",
    ),
    (
        0,
        b"PGDMP",
        "a PostgreSQL dump; export the table as CSV in psql with `\\copy TABLE to 'FILE' csv header`",
    ),
    (
        16,
        b"\xed\xda\x0c\xed",
        "an etcd snapshot or another BoltDB database, which cannot be imported; export the keys as JSON with `etcdctl get --prefix '' \
         -w json`",
    ),
    (257, b"ustar", "a tar archive; extract it first"),
    (0, b"%PDF", "a PDF document, not a CSV, TSV or JSON file"),
    (0, b"\x89PNG", "an image, not a CSV, TSV or JSON file"),
    (0, b"\xff\xd8\xff", "an image, not a CSV, TSV or JSON file"),
    (0, b"GIF8", "an image, not a CSV, TSV or JSON file"),
    (
        0,
        b"RIFF",
        "an image, audio or video file, not a CSV, TSV or JSON file",
    ),
    (
        0,
        b"\x1f\x8b",
        "compressed twice with gzip; decompress it first",
    ),
    (
        0,
        b"BZh",
        "compressed with bzip2; run `bzip2 -dc FILE | kv import -`",
    ),
    (
        0,
        b"\xfd7zXZ",
        "compressed with xz; run `xz -dc FILE | kv import -`",
    ),
    (
        0,
        b"\x28\xb5\x2f\xfd",
        "compressed with zstd; run `zstd -dc FILE | kv import -`",
    ),
    (
        0,
        b"\x04\x22\x4d\x18",
        "compressed with lz4; run `lz4 -dc FILE | kv import -`",
    ),
    (0, b"7z\xbc\xaf\x27\x1c", "a 7z archive; extract it first"),
    (0, b"Rar!", "a rar archive; extract it first"),
    (
        0,
        b"\x7fELF",
        "an executable program, not a CSV, TSV or JSON file",
    ),
];

/// Returns a description of the file's type, with advice, if the file is certainly not in an
/// importable text format.
pub(super) fn describe_unsupported(stats: &ByteStats) -> Option<String> {
    let prefix = stats.prefix.as_slice();
    if let Some(description) = describe_unsupported_text(prefix) {
        return Some(description.to_owned());
    }
    if prefix.starts_with(b"PK\x03\x04") || prefix.starts_with(b"PK\x05\x06") {
        return Some(describe_zip(prefix).to_owned());
    }
    if !stats.has_nul && stats.non_utf8_line.is_none() {
        return None;
    }
    let has_prefix = |(at, magic, _): &&FileSignature| {
        let slice = prefix.get(*at..);
        slice.is_some_and(|slice| slice.starts_with(magic))
    };
    let known = BINARY_FORMATS.iter().find(has_prefix);
    known.map(|(_, _, description)| (*description).to_owned())
}

fn describe_zip(prefix: &[u8]) -> &'static str {
    let contains = |name: &[u8]| prefix.windows(name.len()).any(|slice| slice == name);
    let known = ZIP_FORMATS.iter().find(|(name, _)| contains(name));
    known.map_or(
        "a zip archive; extract it first, or save it as CSV if it is a spreadsheet",
        |(_, description)| *description,
    )
}

/// Returns a description, with advice, if `prefix` is the start of an unsupported text format such
/// as HTML, XML or an SQL dump.
pub(super) fn describe_unsupported_text(prefix: &[u8]) -> Option<&'static str> {
    let text = prefix.strip_prefix(b"\xef\xbb\xbf").unwrap_or(prefix);
    let text = text.trim_ascii_start();
    let has_prefix = |tag: &[u8]| {
        let slice = text.get(..tag.len());
        slice.is_some_and(|slice| slice.eq_ignore_ascii_case(tag))
    };
    if has_prefix(b"<!doctype html") || has_prefix(b"<html") || has_prefix(b"<table") {
        return Some(
            "a web page (HTML); if you downloaded it, check that the server returned the data file and not an error page",
        );
    }
    if has_prefix(b"<?xml") {
        return Some("an XML document; convert it to CSV or JSON");
    }
    let dumps: [&[u8]; 5] = [
        b"insert into ",
        b"create table ",
        b"-- mysql dump",
        b"-- mariadb dump",
        b"--\n-- postgresql database dump",
    ];
    if dumps.into_iter().any(has_prefix) {
        return Some(SQL_DUMP);
    }
    let preambles: [&[u8]; 7] = [
        b"pragma ", b"begin", b"set ", b"drop ", b"use ", b"--", b"/*",
    ];
    if preambles.into_iter().any(has_prefix)
        && text.split(|byte| *byte == b'\n').any(is_sql_dump_line)
    {
        return Some(SQL_DUMP);
    }
    if matches!(text, [b'*', b'0'..=b'9', b'\r', b'\n', b'$', ..]) {
        return Some(
            "a Redis append-only file (AOF); save it as an uncompressed file, for which `kv import FILE` prints the commands that import it",
        );
    }
    has_prefix(b"{\\rtf").then_some("an RTF document; save its table as CSV and import that file")
}

fn is_sql_dump_line(line: &[u8]) -> bool {
    let has_prefix = line.starts_with(b"INSERT INTO ") || line.starts_with(b"CREATE TABLE ");
    has_prefix && !line.contains(&b'\t')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(bytes: &[u8]) -> Option<String> {
        describe_unsupported(&ByteStats::scan(bytes).unwrap())
    }

    #[test]
    fn unsupported_file_type_is_described_with_advice() {
        let cases: [(&[u8], &str); 8] = [
            (b"PK\x03\x04\x14\0xl/workbook.xml", "xlsx"),
            (b"PK\x03\x04\x14\0notes.txt", "zip"),
            (b"PAR1\x15\x04\0\0PAR1", "Parquet"),
            (b"SQLite format 3\0\x10", "SQLite"),
            (b"%PDF-1.7\n%\xe2\xe3", "PDF"),
            (b"REDIS0011\xfa\x09", "Redis"),
            (b"\x89PNG\r\n\x1a\n\0", "image"),
            (b"\n<!DOCTYPE HTML><html>", "web page"),
        ];
        for (bytes, name) in cases {
            let description = describe(bytes).unwrap();
            assert!(description.contains(name), "{description}");
        }
        assert!(describe(b"PK\x03\x04xl/").unwrap().contains("as CSV"));
    }

    #[test]
    fn text_that_starts_with_magic_bytes_is_not_treated_as_binary() {
        assert!(
            describe(b"INSERT INTO kv VALUES ('a','1');")
                .unwrap()
                .contains("SQL")
        );
        for text in ["ORC\t1\n", "%PDF is a form\n", "GIF8,9\n", "PARIS\t1\n", ""] {
            assert_eq!(describe(text.as_bytes()), None, "{text:?}");
        }
    }
}
