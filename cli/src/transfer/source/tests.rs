use super::*;
use crate::args::{Form, SavedIn, TtlUnit};

/// Parses a file with this content. Returns `key=value` for each record, and `!` followed by the
/// position for each malformed record.
async fn read(content: &[u8], wanted: Wanted) -> Result<Vec<String>, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    let opened = Source::open(file.path(), wanted).await;
    let source = opened.map_err(|refused| crate::human::failure(&refused.failure).unwrap())?;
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
    read(content, with(options)).await
}

fn with(options: &str) -> Wanted {
    use clap::Parser;

    use crate::args::ImportArgs;

    #[derive(Parser)]
    struct Import {
        #[command(flatten)]
        args: ImportArgs,
    }
    let words = shlex::split(options).unwrap();
    let words = ["import", "f"].map(str::to_owned).into_iter().chain(words);
    let args = Import::parse_from(words).args;
    Wanted {
        reading: args.reading,
        named: None,
        is_tolerant: args.max_failures.is_some(),
    }
}

#[track_caller]
fn same(content: &[u8], found: Result<Vec<String>, String>, pairs: &[&str]) {
    let shown = String::from_utf8_lossy(content);
    let pairs: Vec<_> = pairs.iter().map(|pair| (*pair).to_owned()).collect();
    assert_eq!(found, Ok(pairs), "{shown:?}");
}

async fn expect(content: impl AsRef<[u8]>, pairs: &[&str]) {
    let content = content.as_ref();
    same(content, read(content, Wanted::default()).await, pairs);
}

async fn expect_with(options: &str, content: impl AsRef<[u8]>, pairs: &[&str]) {
    let content = content.as_ref();
    same(content, read_with(content, options).await, pairs);
}

/// Asserts that the entire file is rejected with an error message that contains `hint`.
async fn refused(content: impl AsRef<[u8]>, options: &str, way: &str) {
    let content = content.as_ref();
    let why = read_with(content, options).await;
    let shown = String::from_utf8_lossy(content);
    let why = why.expect_err(&shown);
    assert!(why.contains(way), "{shown:?}: {why}");
}

#[tokio::test]
async fn json_is_read_however_it_is_laid_out() {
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
async fn exports_of_other_stores_are_read_as_they_are() {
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
    refused(list, "", "list").await;
}

#[tokio::test]
async fn a_plain_map_is_one_record_a_field() {
    expect("{\"a\":\"1\",\n\"b\":2.50}", &["a=1", "b=2.50"]).await;
    let nested = r#"{"a":"1","b":{ "c": 2 }}"#;
    refused(nested, "", "--json-values").await;
    expect_with("--json-values", nested, &["a=1", "b={\"c\":2}"]).await;
    let objects = "{\"id\":1,\"name\":\"x\"}\n{\"id\":2,\"name\":\"y\"}\n";
    refused(objects, "", "--key").await;
    expect_with("--key id --value name", objects, &["1=x", "2=y"]).await;
    let databases = r#"[{"a":"1"},{"b":"2"}]"#;
    refused(databases, "", "--format map").await;
    expect_with("--format map", databases, &["a=1", "b=2"]).await;
}

#[tokio::test]
async fn a_field_that_is_not_understood_refuses_the_whole_file() {
    let good = "{\"key\":\"a\",\"value\":\"1\"}\n".repeat(3);
    let with_ttl = good.clone() + "{\"key\":\"b\",\"value\":\"1\",\"ttl\":60}\n";
    refused(&with_ttl, "", "line 4").await;
    let found = read_with(with_ttl.as_bytes(), "--ttl-unit s").await;
    assert_eq!(found.unwrap().len(), 4);
    let deleted = good + "{\"key\":\"b\",\"deleted\":true}\n";
    refused(&deleted, "", "--drop-marked deleted").await;
    let pairs = ["a=1", "a=1", "a=1", "passed over"];
    expect_with("--ignore deleted", deleted, &pairs).await;
}

#[tokio::test]
async fn marks_and_utf_16_are_no_part_of_a_key() {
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
async fn spreadsheets_are_read_as_they_save() {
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
async fn a_pair_a_line_needs_no_option_as_it_is_what_exports_look_like() {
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
async fn what_can_be_read_in_two_ways_is_refused_with_the_option_that_decides() {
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
        refused(content, "", option).await;
    }
    refused(
        "id,name\n7,ann\n",
        "--key nam",
        "available columns: id, name",
    )
    .await;
    refused("Stock,\nsku,price\na,1\n", "--header yes", "--skip").await;
    refused("Stock,\nkey,value\na,1\n", "--header yes", "--skip 1").await;
}

#[tokio::test]
async fn a_row_that_does_not_fit_refuses_the_whole_file_with_its_line() {
    for (content, line) in [
        ("key,value\nhq,Berlin, Mitte\n", "line 2"),
        ("key,value\na,1\rb\r\n", "line 3"),
        ("key,value\na,\"1\nb,2\n", "line 2"),
        ("key,value\na,\"1\" x\n", "line 2"),
        ("key,value\n,1\n", "line 2"),
    ] {
        refused(content, "", line).await;
    }
    let latin = b"key\tvalue\nM\xfcller\t1\n";
    refused(latin, "", "--encoding").await;
    let broken = "key,value\na,1\nb\nc,3\n";
    expect_with("--max-failures 9", broken, &["a=1", "!3", "c=3"]).await;
}

#[tokio::test]
async fn a_file_that_holds_no_records_is_told_once() {
    refused("PK\x03\x04\0xl/workbook.xml", "", "xlsx").await;
    let named = Wanted {
        named: Some(Form::Jsonl),
        ..Wanted::default()
    };
    let why = read(b"one\ntwo\n", named).await.unwrap_err();
    assert!(why.contains("line 1") && !why.contains("line 2"), "{why}");
}

#[test]
fn options_say_what_they_mean() {
    let wanted = with("--encoding bytes --ttl-unit ms --ignore a,b").reading;
    assert_eq!(wanted.encoding, Some(SavedIn::Bytes));
    assert_eq!(wanted.ttl_unit, Some(TtlUnit::Ms));
    assert_eq!(wanted.ignore, ["a", "b"]);
}
