//! Tests of the command-line options that `kv import` proposes when it rejects a file exported by a
//! database or another tool.

use clap::Parser;

use super::*;
use crate::args::ImportArgs;

#[derive(Parser)]
struct ImportCommand {
    #[command(flatten)]
    args: ImportArgs,
}

fn parse_options(options: &[String]) -> Option<SourceOptions> {
    let args = [&["import".to_owned(), "f".to_owned()], options].concat();
    Some(SourceOptions::from_args(
        &ImportCommand::try_parse_from(args).ok()?.args,
    ))
}

fn format_records(source: &ImportSource) -> String {
    let pair = |record: &crate::transfer::records::Record| {
        let [key, value] = [&record.key, &record.value].map(|it| String::from_utf8_lossy(it));
        let expiry_marker = if record.expires_at_ms.is_some() {
            "!"
        } else {
            ""
        };
        format!("{key}={value}{expiry_marker}")
    };
    let pairs: Vec<_> = source.findings.sample.iter().map(pair).collect();
    pairs.join(" ")
}

/// Returns the records that importing `content` with the options in `given` would store. If the
/// file is rejected, returns the alternative options that would accept it, each with a preview of
/// its records.
///
/// Asserts that reopening the file with each alternative gives the previewed records.
pub(super) async fn preview_or_propose(content: &[u8], given: &str) -> Result<String, Vec<String>> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    let given = shlex::split(given).unwrap();
    let resolve = move |more: &[String]| parse_options(&[&given, more].concat());
    let rejected = match ImportSource::open(file.path(), resolve(&[]).unwrap()).await {
        Ok(source) => return Ok(format_records(&source)),
        Err(rejected) => rejected,
    };
    let mut proposals = Vec::new();
    for OptionProposal {
        options, source, ..
    } in rejected.with_proposals(resolve.clone()).await.1
    {
        let reopened = ImportSource::open(file.path(), resolve(&options).unwrap()).await;
        assert_eq!(
            reopened.ok().as_ref().map(format_records),
            Some(format_records(&source))
        );
        proposals.push(format!(
            "{}: {}",
            options.join(" "),
            format_records(&source)
        ));
    }
    Err(proposals)
}

#[tokio::test]
async fn file_that_would_be_misread_is_rejected_without_a_proposal() {
    let page =
        r#"{"Items":[{"pk":{"S":"a"},"name":{"S":"1"}}],"LastEvaluatedKey":{"pk":{"S":"a"}}}"#;
    for (content, given) in [
        ("key,value\na,{\\\"b\\\":1}\n", ""),
        ("key,value\n---,-----\na,1\n", ""),
        (page, ""),
        (page, "--under Items --key pk --value name"),
        (r#"[{"key":"a","value":"1","expiration_ttl":60}]"#, ""),
        ("user,nick,town\nanna,an,Rome\nben,b,Oslo\n", ""),
    ] {
        let result = preview_or_propose(content.as_bytes(), given).await;
        assert_eq!(result, Err(Vec::new()), "{content}");
    }
}

#[tokio::test]
async fn similar_file_that_is_read_correctly_is_accepted() {
    let pages = r#"{"Items":[{"pk":{"S":"a"},"name":{"S":"1"}}],"LastEvaluatedKey":{}} {"Items":[],"LastEvaluatedKey":null}"#;
    for (content, given, records) in [
        (
            "key,value,note\na,1,x\\\\y\nb,2,\\N\n",
            "--key key --value value",
            "a=1 b=2",
        ),
        ("key,value,note\na,1,x\\\"y\n", "--ignore note", "a=1"),
        ("key,value\na,x\\\"y\n", "--escapes no", "a=x\\\"y"),
        ("key,value\n-,-\n", "", "-=-"),
        ("key, value\na, 1\n", "", "a=1"),
        ("key, value\na, 1\nb,2\n", "", "a=1 b=2"),
        (
            r#"{"Items":[{"key":"a","value":"1"}],"NextToken":""}"#,
            "--under Items",
            "a=1",
        ),
        (pages, "--under Items --key pk --value name", "a=1"),
        (
            "{\"key\":\"a\",\"value\":\"1\"}\n",
            "--trim yes --header yes",
            "a=1",
        ),
    ] {
        let result = preview_or_propose(content.as_bytes(), given).await;
        assert_eq!(result.as_deref(), Ok(records), "{content}");
    }
}

#[tokio::test]
async fn intended_options_are_proposed_first() {
    let cases: [(&[u8], &str); 14] = [
        (
            b"option_name\toption_value\nsite\tx\n",
            "--header yes: site=x",
        ),
        (
            b"who\treach\nann\ta@b.example\nbob\tb@b.example\n",
            "--header yes: ann=a@b.example bob=b@b.example",
        ),
        (
            b"option_id\toption_name\toption_value\n1\tsite\tx\n",
            r#"--header yes --key option_id --row json: 1={"option_id":"1","option_name":"site","option_value":"x"}"#,
        ),
        (b"a\t1\\n2\nb\t\\N\n", "--escapes yes --nulls skip: a=1\n2"),
        (b"key,value\na,1\nb,\\N\n", "--nulls skip: a=1"),
        (b"key,value\n=\"007\",1\n", "--formulas yes: 007=1"),
        (
            b"key,value,expires_at\na,1,2097-01-15 08:00:00\nb,2,NULL\nc,3,\n",
            "--time-zone UTC: a=1! b=2 c=3",
        ),
        (
            b"key,value,deleted_at\na,1,NULL\nb,2,2026-01-01\n",
            "--drop-marked deleted_at: a=1",
        ),
        (b"key,value\na,1\n\nname,price\nb,2\n", "--until 2: a=1"),
        (
            b"key,value\na,1\n\nStock\nkey,value\nb,2\n",
            "--until 2: a=1",
        ),
        (b"a|1\nb|2\n", "--delimiter | --header no: a=1 b=2"),
        (
            br#"{"page":1,"data":[{"id":7,"name":"ann"}]}"#,
            "--under data --key id --value name: 7=ann",
        ),
        (br#"{"db":{"port":1}}"#, r#"--json-values: db={"port":1}"#),
        (
            b"key,value\nhi,\xcf\xf0\xe8\xe2\xe5\xf2 \xec\xe8\xf0\n",
            "--encoding windows-1251: hi=Привет мир",
        ),
    ];
    for (content, expected) in cases {
        let proposed = preview_or_propose(content, "").await.expect_err(expected);
        assert_eq!(
            proposed.first().map(String::as_str),
            Some(expected),
            "{proposed:?}"
        );
        assert!(proposed.len() <= 3);
    }
}

#[tokio::test]
async fn proposals_never_override_explicit_options() {
    let proposed = preview_or_propose(b"a\t\\N\nb\tx\n", "--escapes yes")
        .await
        .unwrap_err();
    let expected = [
        "--nulls skip: b=x",
        "--nulls empty: a= b=x",
        "--nulls text: a=\\N b=x",
    ];
    assert_eq!(proposed, expected);
}

#[tokio::test]
async fn record_with_an_unset_deletion_marker_is_imported() {
    let table = b"key,value,deleted_at\na,1,NULL\nb,2,\\N\nc,3,f\nd,4,\ne,5,t\n";
    for given in ["--ignore deleted_at", "--drop-marked deleted_at"] {
        assert_eq!(
            preview_or_propose(table, given).await.unwrap(),
            "a=1 b=2 c=3 d=4"
        );
    }
    let other = b"key,value,gone,removed\na,1,x,\nb,2,,\nc,3,,1\n";
    let proposed = preview_or_propose(other, "--drop-marked gone")
        .await
        .unwrap_err();
    assert_eq!(proposed, ["--drop-marked removed: b=2"]);
}

#[tokio::test]
async fn file_without_values_is_rejected() {
    let dump = b"PRAGMA foreign_keys=OFF;\nINSERT INTO t VALUES('a','1');\n";
    assert_eq!(
        preview_or_propose(dump, "--header no").await,
        Err(Vec::new())
    );
    assert_eq!(
        preview_or_propose(b"a\n1\nb\n", "--format turns").await,
        Err(Vec::new())
    );
    let keys = br#"{"header":{"cluster_id":1},"kvs":[{"key":"YQ==","create_revision":2,"mod_revision":3}]}"#;
    assert_eq!(
        preview_or_propose(keys, "").await.unwrap_err(),
        ["--nulls empty: a="]
    );
}

#[tokio::test]
async fn unambiguous_file_is_accepted_without_proposals() {
    for (content, stored) in [
        (
            "site_name\tLampen\nadmin\ta@b.example\n",
            "site_name=Lampen admin=a@b.example",
        ),
        ("key,value\na,1\n\nb,2\n", "a=1 b=2"),
        ("key,value\na,\"\\N\"\nb,NULL\n", "a=\\N b=NULL"),
    ] {
        assert_eq!(
            preview_or_propose(content.as_bytes(), "").await.as_deref(),
            Ok(stored)
        );
    }
}

async fn rejection(content: &str) -> (String, Vec<OptionProposal>) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    let opened = ImportSource::open(file.path(), SourceOptions::default()).await;
    let (failure, proposals) = opened
        .err()
        .expect(content)
        .with_proposals(parse_options)
        .await;
    (crate::human_format::failure_reason(&failure), proposals)
}

#[tokio::test]
async fn lossy_reading_is_explained_instead_of_proposed() {
    for (content, explanation) in [
        (
            "key,value\nicon,\\N\npath,\"C:\\\\temp\"\n",
            "mysql --batch",
        ),
        ("\"path\",\"C:\\\\temp\"\n\"b\",\"2\"\n", "mysql --batch"),
        ("key,value\nmotto,\"say \\\"hi\\\"\"\n", "mysql --batch"),
        ("\"motto\",\"say \\\"hi\\\"\"\n", "mysql --batch"),
        ("a,1\nb,x\\,y\n", "mysql --batch"),
        ("/motd\none\ntwo\nthree\n/port\n1\n", "-w json"),
        ("/hosts\na,b\n", "-w json"),
        ("DIR='C:\\\\new'\nB=1\n", "JSON object"),
        ("A='it\\'s'\nB=1\n", "double quotes"),
        ("id,name,ttl\n1,a,60\n2,b,70\n", "never expire"),
        ("key,value,ttl\na,1,0\nb,2,70\n", "expire at once"),
        ("key,value,ttl\na,1,1h\n", "without an expiry time"),
        (r#"{"a":{"value":"1","ttl":60}}"#, "never expire"),
        (
            r#"{"0":{"a":{"type":"hash","value":{"f":"v"}}}}"#,
            "stored as text",
        ),
        (
            r#"{"Key":"a","Type":"Hash","Value":{"f":"v"}}"#,
            "stored as text",
        ),
        (
            r#"{"key":"YQ==","create_revision":2,"mod_revision":3,"lease":7}"#,
            "--ignore lease",
        ),
    ] {
        let (message, proposals) = rejection(content).await;
        let options: Vec<_> = proposals.iter().map(|it| &it.options).collect();
        assert!(
            options.is_empty() && message.contains(explanation),
            "{content}: {options:?} {message}"
        );
    }
}

#[tokio::test]
async fn every_proposal_keeps_all_fields_and_nulls() {
    for (content, first) in [
        (
            "id,name,note\n1,,\"\"\n",
            r#"--key id --row json --empty-is-null yes: 1={"id":"1","name":null,"note":""}"#,
        ),
        (
            r#"[{"id":1,"a":2},{"id":2,"a":3,"note":4}]"#,
            r#"--key id --row json: 1={"id":1,"a":2} 2={"id":2,"a":3,"note":4}"#,
        ),
        (
            "key,value,note\na,1,x\n",
            r#"--key key --row json: a={"key":"a","value":"1","note":"x"}"#,
        ),
    ] {
        let proposed = preview_or_propose(content.as_bytes(), "")
            .await
            .unwrap_err();
        assert_eq!(proposed[0], first);
        assert!(
            proposed.iter().all(|it| it.contains("\"note\"")),
            "{proposed:?}"
        );
    }
}

#[tokio::test]
async fn proposal_says_what_it_leaves_out() {
    for (content, caveat) in [
        ("Stock\nkey,value\na,1\n", "before line 2"),
        (
            r#"{"page":1,"data":[{"id":7,"name":"ann"}]}"#,
            "except \"data\"",
        ),
        ("id,name,note\n1,,x\n", "--empty-is-null"),
    ] {
        assert!(
            rejection(content).await.1[0]
                .caveats
                .concat()
                .contains(caveat),
            "{content}"
        );
    }
}

#[tokio::test]
async fn redis_dump_keeps_ttls_in_any_notation() {
    let both = br#"{"s":{"type":"STRING","value":"a","ttl":3599.322,"expireat":4000000000.156}}"#;
    assert_eq!(preview_or_propose(both, "").await.unwrap(), "s=a!");

    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    let absolute = format!(r#"{{"key":"h","ttl":{now_ms},"value":{{"f":"v"}},"type":"HASH"}}"#);
    let (_, proposals) = rejection(&absolute).await;
    let record = &proposals[0].source.findings.sample[0];
    assert_eq!(
        (proposals.len(), record.expires_at_ms.map(u128::from)),
        (1, Some(now_ms))
    );
    assert!(record.fields.is_some());
}
