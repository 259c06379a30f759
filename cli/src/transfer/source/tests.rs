use super::*;
use crate::args::{ImportFormat, InputEncoding, TtlUnit};

/// Parses an import file with this content. Returns `key=value` for each record, and `!` followed
/// by the line or record number for each malformed record.
async fn read(content: &[u8], options: SourceOptions) -> Result<Vec<String>, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    let result = ImportSource::open(file.path(), options).await;
    let source =
        result.map_err(|rejected| crate::human_format::failure(&rejected.failure).unwrap())?;
    let mut entries = source.entries().unwrap();
    let mut found = Vec::new();
    while let Some(entry) = entries.next().await.unwrap() {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        found.push(match entry.record {
            Ok(Some(record)) => format!("{}={}", text(&record.key), text(&record.value)),
            Ok(None) => "passed over".to_owned(),
            Err(_) => format!("!{}", entry.number),
        });
    }
    Ok(found)
}

/// Parses a file with this content, using the given command-line options.
async fn read_with(content: &[u8], options: &str) -> Result<Vec<String>, String> {
    read(content, parse_options(options)).await
}

fn parse_options(options: &str) -> SourceOptions {
    use clap::Parser;

    use crate::args::ImportArgs;

    #[derive(Parser)]
    struct ImportCommand {
        #[command(flatten)]
        args: ImportArgs,
    }
    let words = shlex::split(options).unwrap();
    let words = ["import", "f"].map(str::to_owned).into_iter().chain(words);
    let args = ImportCommand::parse_from(words).args;
    SourceOptions::from_args(&args)
}

#[track_caller]
fn assert_records(content: &[u8], found: Result<Vec<String>, String>, pairs: &[&str]) {
    let printable = String::from_utf8_lossy(content);
    let pairs: Vec<_> = pairs.iter().map(|pair| (*pair).to_owned()).collect();
    assert_eq!(found, Ok(pairs), "{printable:?}");
}

async fn expect(content: impl AsRef<[u8]>, pairs: &[&str]) {
    let content = content.as_ref();
    assert_records(
        content,
        read(content, SourceOptions::default()).await,
        pairs,
    );
}

pub(super) async fn expect_with(options: &str, content: impl AsRef<[u8]>, pairs: &[&str]) {
    let content = content.as_ref();
    assert_records(content, read_with(content, options).await, pairs);
}

/// Asserts that the entire file is rejected with an error message that contains `hint`.
pub(super) async fn expect_rejected(content: impl AsRef<[u8]>, options: &str, hint: &str) {
    let content = content.as_ref();
    let message = read_with(content, options).await;
    let printable = String::from_utf8_lossy(content);
    let message = message.expect_err(&printable);
    assert!(message.contains(hint), "{printable:?}: {message}");
}

#[tokio::test]
async fn json_is_parsed_in_any_layout() {
    let (one, two) = (
        r#"{"key":"a","value":"1"}"#,
        r#"{"key":"b","value":"]}\"{"}"#,
    );
    let pairs = ["a=1", "b=]}\"{"];
    expect(format!("{one}\n{two}\n"), &pairs).await;
    expect(format!("{one}\r\n  \r\n\u{feff}{two}"), &pairs).await;
    expect(format!("{one}\r{two}\r"), &pairs).await;
    expect(format!("[{one},{two}]"), &pairs).await;
    expect(format!("[\n  {one},\n  {two}\n]\n"), &pairs).await;
    expect("{\n \"key\": \"a\",\n \"value\": \"1\"\n}\n", &["a=1"]).await;
    expect(
        format!("{one}\nnothing\n{two}\n"),
        &["a=1", "!2", "b=]}\"{"],
    )
    .await;
    expect(format!("{one},\n{two},\n"), &pairs).await;
    expect("", &[]).await;
    expect("[]", &[]).await;
}

#[tokio::test]
async fn exports_of_other_stores_are_parsed_without_options() {
    let etcd = r#"{"header":{"cluster_id":1,"revision":3},"kvs":[{"key":"Zm9v","create_revision":2,"mod_revision":3,"version":2,"value":"YmFy"}],"count":1}"#;
    expect(etcd, &["foo=bar"]).await;
    expect(r#"{"header":{"cluster_id":1,"revision":3}}"#, &[]).await;
    let consul =
        "[\n\t{\n\t\t\"key\": \"a/b\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"YmFy\"\n\t}\n]";
    expect(consul, &["a/b=bar"]).await;
    let redis = r#"{"db":0,"key":"k","ttl":-1,"type":"string","value":"v","size":1}"#;
    expect(redis, &["k=v"]).await;
    let by_key =
        r#"{"a":{"type":"string","value":"1"},"b":{"type":"string","value":"2","ttl":60}}"#;
    expect(by_key, &["a=1", "b=2"]).await;
    let cloudflare = r#"[{"key":"a","value":"MQ==","base64":true,"expiration":4102444800}]"#;
    expect(cloudflare, &["a=1"]).await;
    let hash = r#"{"db":0,"key":"k","ttl":-1,"type":"hash","value":{"a":"b"},"size":1}"#;
    expect(hash, &[r#"k={"a":"b"}"#]).await;
    let list = r#"{"db":0,"key":"k","ttl":-1,"type":"list","value":["a"],"size":1}"#;
    expect(list, &[r#"k=["a"]"#]).await;
    expect_rejected(list.replace("list", "stream"), "", "stream").await;
}

#[tokio::test]
async fn plain_json_object_yields_one_record_per_field() {
    expect("{\"a\":\"1\",\n\"b\":2.50}", &["a=1", "b=2.50"]).await;
    let nested = r#"{"a":"1","b":{ "c": 2 }}"#;
    expect_rejected(nested, "", "--json-values").await;
    expect_with("--json-values", nested, &["a=1", "b={\"c\":2}"]).await;
    let objects = "{\"id\":1,\"name\":\"x\"}\n{\"id\":2,\"name\":\"y\"}\n";
    expect_rejected(objects, "", "--key").await;
    expect_with("--key id --value name", objects, &["1=x", "2=y"]).await;
    let databases = r#"[{"a":"1"},{"b":"2"}]"#;
    expect_rejected(databases, "", "--format map").await;
    expect_with("--format map", databases, &["a=1", "b=2"]).await;
}

#[tokio::test]
async fn ambiguous_field_rejects_the_entire_file() {
    let good = "{\"key\":\"a\",\"value\":\"1\"}\n".repeat(3);
    let with_ttl = good.clone() + "{\"key\":\"b\",\"value\":\"1\",\"ttl\":60}\n";
    expect_rejected(&with_ttl, "", "line 4").await;
    let found = read_with(with_ttl.as_bytes(), "--ttl-unit s").await;
    assert_eq!(found.unwrap().len(), 4);
    let deleted = good + "{\"key\":\"b\",\"deleted\":true}\n";
    expect_rejected(&deleted, "", "--drop-marked deleted").await;
    let pairs = ["a=1", "a=1", "a=1", "passed over"];
    expect_with("--ignore deleted", deleted, &pairs).await;
}

#[tokio::test]
async fn byte_order_marks_are_stripped_and_utf16_is_decoded() {
    let text = "key\tvalue\r\na\u{e4}\t1\r\nb\t2\r\n";
    let pairs = ["a\u{e4}=1", "b=2"];
    expect(format!("\u{feff}{text}"), &pairs).await;
    let units: Vec<u16> = format!("\u{feff}{text}").encode_utf16().collect();
    let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
    let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
    expect(&little, &pairs).await;
    expect(&big, &pairs).await;
    expect(little.get(2..).unwrap(), &pairs).await;
}

#[tokio::test]
async fn spreadsheet_exports_are_parsed() {
    expect("key,value\n\"a,b\",\"1\n\"\"2\"\"\"\n", &["a,b=1\n\"2\""]).await;
    expect("key;value\r\nA1;3,5\r\nB2;4\r\n", &["A1=3,5", "B2=4"]).await;
    expect("sep=;\r\nkey;value\r\na;1,5\r\n", &["a=1,5"]).await;
    expect("\r\n;\r\nvalue;Key;\r\n1;a;\r\n;;\r\n", &["a=1"]).await;
    expect("key, value\na, 1\nb, \"2, 3\"\n", &["a=1", "b=2, 3"]).await;
    let json = "key,value\na,\"{\n\"\"b\"\": 1\n}\"\n";
    expect(json, &["a={\n\"b\": 1\n}"]).await;
    expect("key,value\rhq,x\rno,y\r", &["hq=x", "no=y"]).await;
    expect("key\tvalue\nhq\t\"say \"\"a\"\"\"\n", &["hq=say \"a\""]).await;
    let all = "\"key\"\t\"value\"\n\"hq\"\t\"x\"\n";
    expect(all, &["hq=x"]).await;
    expect_with("--header no", "a,1\nb,2\n", &["a=1", "b=2"]).await;
    let by_name = "--key Name --value 3";
    expect_with(by_name, "id,name,city\n7,ann,rome\n", &["ann=rome"]).await;
    expect("id;name\n7;ann\n", &["7=ann"]).await;
    expect("id\tname\n7\tann\n", &["7=ann"]).await;
    expect_with("--key name", "id,name\n7,ann\n", &["ann=7"]).await;
    let latin = b"key,value\nM\xfcller,1\n";
    expect_with("--encoding windows-1252", latin, &["M\u{fc}ller=1"]).await;
    let rest = "key,value\nhq,Berlin, Mitte\n";
    expect_with("--value 2-", rest, &["hq=Berlin, Mitte"]).await;
}

#[tokio::test]
async fn two_column_tsv_needs_no_options() {
    expect("a\t1\nb\t2\n", &["a=1", "b=2"]).await;
    expect("host\tdb1\nname\tx\n", &["host=db1", "name=x"]).await;
    expect(
        "a\tC:\\temp\nb\tC:\\Users\n",
        &["a=C:\\temp", "b=C:\\Users"],
    )
    .await;
    expect("a\t1\\n2\\\\\n\x0c", &["a=1\n2\\"]).await;
    expect(b"a\t1\\n2\n\x0cb\t\xe4\n\x0c", &["a=1\n2", "b=\u{fffd}"]).await;
    expect_with("--format tsv", "a\tC:\\temp\n", &["a=C:\temp"]).await;
    expect_with("--escapes yes", "a\t1\\n2\n", &["a=1\n2"]).await;
}

#[tokio::test]
async fn ambiguous_file_is_rejected_with_the_option_that_resolves_it() {
    for (content, option) in [
        ("host,db1\nport,8080\n", "--header"),
        ("ann,rome\nbob,oslo\n", "--header"),
        ("sku\tname\r\na\tb\r\n", "--header"),
        ("type,user\nsize,5\n", "--header"),
        ("host\tport\ndb1\t80\n", "--header"),
        ("a,b,1\nc,d,2\n", "--header"),
        ("key,value,note\na,1,x\n", "--ignore"),
        ("key,value,ttl\na,1,60\n", "--ttl-unit"),
        ("a;1,2\nb;3,4\n", "--delimiter"),
        ("a\t1,2\nb\t3,4\n", "--delimiter"),
        ("a\tCORP\\nora\n", "--escapes"),
        ("a\t\"1\"\nb\t2\n", "--quotes"),
        ("a\t\"1\nb\t2\n", "--quotes"),
        ("key,value\n'a','1'\n", "--quotes no"),
        ("a\t\\N\n", "--escapes no"),
        ("key,value\na, 1\nb, 2\n", "--trim"),
        ("Stock list\nkey,value\na,1\n", "--skip 1"),
        ("Stock list,\n,\nkey,value\na,1\n", "--skip 2"),
        ("// exported\n{\"key\":\"a\",\"value\":\"1\"}\n", "--skip 1"),
        ("A=1\nB=2\n", "--delimiter"),
        ("key,value\na,1\nkey,value\nb,2\n", "line 3"),
    ] {
        expect_rejected(content, "", option).await;
    }
    expect_rejected(
        "id,name\n7,ann\n",
        "--key nam",
        "available columns: id, name",
    )
    .await;
    expect_rejected("Stock,\nsku,price\na,1\n", "--header yes", "--skip").await;
    expect_rejected("Stock,\nkey,value\na,1\n", "--header yes", "--skip 1").await;
}

#[tokio::test]
async fn malformed_row_rejects_the_entire_file_with_its_line_number() {
    for (content, line) in [
        ("key,value\nhq,Berlin, Mitte\n", "line 2"),
        ("key,value\na,1\rb\r\n", "line 3"),
        ("key,value\na,\"1\nb,2\n", "line 2"),
        ("key,value\na,\"1\" x\n", "line 2"),
        ("key,value\n,1\n", "line 2"),
    ] {
        expect_rejected(content, "", line).await;
    }
    let latin = b"key\tvalue\nM\xfcller\t1\n";
    expect_rejected(latin, "", "--encoding").await;
    let malformed = "key,value\na,1\nb\nc,3\n";
    expect_with("--max-failures 9", malformed, &["a=1", "!3", "c=3"]).await;
}

#[tokio::test]
async fn file_without_records_produces_a_single_error() {
    expect_rejected("PK\x03\x04\0xl/workbook.xml", "", "xlsx").await;
    let options = SourceOptions {
        extension_format: Some(ImportFormat::Jsonl),
        ..SourceOptions::default()
    };
    let message = read(b"one\ntwo\n", options).await.unwrap_err();
    assert!(
        message.contains("line 1") && !message.contains("line 2"),
        "{message}"
    );
}

#[test]
fn command_line_options_are_parsed() {
    let options = parse_options("--encoding bytes --ttl-unit ms --ignore a,b").reading;
    assert_eq!(options.encoding, Some(InputEncoding::Bytes));
    assert_eq!(options.ttl_unit, Some(TtlUnit::Ms));
    assert_eq!(options.ignore, ["a", "b"]);
}

fn parts(numbers: &[u32]) -> String {
    let line = |part| format!("{{\"key\":\"k\",\"set\":[\"{part}\"],\"part\":{part}}}\n");
    numbers.iter().map(line).collect()
}

#[tokio::test]
async fn parts_may_start_again_as_in_a_resumed_export() {
    let found = read_with(parts(&[1, 2, 1, 2, 3]).as_bytes(), "")
        .await
        .unwrap();
    assert!(
        found.len() == 5 && found.iter().all(|record| record.starts_with("k=")),
        "{found:?}"
    );
}

#[tokio::test]
async fn reordered_or_missing_parts_and_siblings_reject_the_file() {
    expect_rejected(
        &parts(&[2, 1]),
        "",
        "part 2 of key k does not follow part 1",
    )
    .await;
    expect_rejected(
        &parts(&[1, 3]),
        "",
        "part 3 of key k does not follow part 2",
    )
    .await;

    let siblings = r#"{"key":"k","value":"a","sibling":2,"siblings":2} {"key":"k","value":"b","sibling":1,"siblings":2}"#;
    expect_rejected(siblings, "", "sibling 2 of key k does not follow sibling 1").await;
}
