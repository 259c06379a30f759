//! Tests of whole rows, of the dumps of other databases, and of the readings that must not be proposed.

use super::suggested_flags_tests::preview_or_propose;
use super::tests::{expect_rejected, expect_with};

async fn proposals(content: &str) -> Vec<String> {
    preview_or_propose(content.as_bytes(), "")
        .await
        .expect_err(content)
}

#[tokio::test]
async fn whole_rows_are_proposed_first() {
    for (content, expected) in [
        (
            "id,name,zip\n1,Anna,007\n",
            r#"--key id --row json: 1={"id":"1","name":"Anna","zip":"007"}"#,
        ),
        (
            "key,value,note\na,1,x\n",
            r#"--key key --row json: a={"key":"a","value":"1","note":"x"}"#,
        ),
        (
            "id\tname\tcity\n1\tAnna\tNULL\n",
            r#"--key id --row json: 1={"id":"1","name":"Anna","city":null}"#,
        ),
        (
            r#"[{"n":1.50,"type":"user","id":7,"tags":[ 1 ]}]"#,
            r#"--key id --row json: 7={"n":1.50,"type":"user","id":7,"tags":[1]}"#,
        ),
        (
            r#"{"_id":{"$oid":"ab"},"a":1,"b":2}"#,
            r#"--key _id --row json: ab={"_id":{"$oid":"ab"},"a":1,"b":2}"#,
        ),
        (
            r#"{"Item":{"id":{"N":"12345678901234567890123"},"l":{"L":[{"NULL":true},{"M":{"s":{"SS":["x"]}}}]},"b":{"BOOL":true}}}"#,
            r#"--key id --row json: 12345678901234567890123={"id":12345678901234567890123,"l":[null,{"s":["x"]}],"b":true}"#,
        ),
        (
            r#"[{"pk":"u","n":1,"sk":"a"},{"pk":"u","n":2,"sk":"b"}]"#,
            r#"--key pk,sk --row json: u:a={"pk":"u","n":1,"sk":"a"} u:b={"pk":"u","n":2,"sk":"b"}"#,
        ),
        (
            r#"{"_id":{"$oid":"ab"},"a":1}"#,
            r#"--key _id --row json: ab={"_id":{"$oid":"ab"},"a":1}"#,
        ),
        (
            r#"{"Items":[{"pk":{"S":"u"},"sk":{"N":"1"},"a":{"S":"x"}},{"pk":{"S":"u"},"sk":{"N":"2"},"a":{"S":"y"}}],"Count":2}"#,
            r#"--under Items --key pk,sk --row json: u:1={"pk":"u","sk":1,"a":"x"} u:2={"pk":"u","sk":2,"a":"y"}"#,
        ),
    ] {
        assert_eq!(
            proposals(content).await.first().map(String::as_str),
            Some(expected)
        );
    }
}

#[tokio::test]
async fn row_options_select_the_key_and_the_fields() {
    let table = "shop;id;note;gone\r\nrome;1;\\N;\r\nrome;2;x;yes\r\n";
    let options = "--key shop,2 --key-separator / --key-prefix o/ --row map --ignore shop,gone --drop-marked gone";
    expect_with(options, table, &[r#"o/rome/1={"id":"1"}"#, "passed over"]).await;
    expect_with(
        "--key 1 --row json --header no",
        "a,b,\n",
        &[r#"a={"1":"a","2":"b"}"#],
    )
    .await;
    let session = br#"[{"id":1,"ttl":60,"a":2}]"#;
    let stored = r#"1={"id":1,"ttl":60,"a":2}"#;
    assert_eq!(
        preview_or_propose(session, "--key id --row json")
            .await
            .unwrap(),
        stored
    );
    assert_eq!(
        preview_or_propose(session, "--key id --row json --ttl-unit s")
            .await
            .unwrap(),
        format!("{stored}!")
    );
}

#[tokio::test]
async fn row_without_a_usable_key_is_rejected() {
    for (content, options, problem) in [
        (
            "a,b,c\nx:y,z,1\n",
            "--key a,b --row json",
            "--key-separator",
        ),
        ("a,b,c\n,z,1\n", "--key a,b --row json", "not empty"),
        (
            "a,b,c\nx,y,1\n",
            "--key d --row json",
            "available fields: a, b, c",
        ),
        ("a,b,b\nx,y,1\n", "--key a --row map", "several fields"),
        (
            r#"[{"a":{"b":1}}]"#,
            "--key a --row json",
            "a number or a string",
        ),
        (
            r#"{"a":{"b":1}}"#,
            "--key b --row json --format map",
            "sequence of objects",
        ),
        ("a\n1\n", "--key 1 --row json --format turns", "omit --row"),
    ] {
        expect_rejected(content, options, problem).await;
    }
}

#[tokio::test]
async fn readings_that_corrupt_data_are_not_proposed() {
    for content in [
        // Most keys collide.
        "a|1\na|2\na|3\n",
        // All values are equal.
        r#"[{"a":"x","b":0},{"a":"y","b":0}]"#,
        // A comment line would become a key.
        "web|80\n# old|81\ndb|5432\n",
        // The hash would become text, and the databases would be merged.
        r#"[{"a":"1","h":{"f":"v"},"b":"2"},{"a":"3"}]"#,
        // MySQL has escaped a line break with a backslash.
        "key\tvalue\na\tone\\\ntwo\nb\t2\n",
    ] {
        assert_eq!(proposals(content).await, [""; 0], "{content}");
    }
}

#[tokio::test]
async fn mysql_nulls_and_escapes_need_a_decision() {
    assert_eq!(
        proposals("key\tvalue\na\t1\nb\tNULL\n").await,
        [
            "--nulls skip: a=1",
            "--nulls empty: a=1 b=",
            "--nulls text: a=1 b=NULL"
        ]
    );
    assert_eq!(
        proposals("key\tvalue\na\tx\\0\\\\y\n").await,
        ["--escapes yes: a=x\0\\y"]
    );
    expect_with(
        "",
        "site_1\tNULL\nsite_2\tC:\\0day\n",
        &["site_1=NULL", "site_2=C:\\0day"],
    )
    .await;
    expect_with(
        "--escapes yes --nulls skip",
        "key\tvalue\na\tNULL\nb\t\\N\n",
        &["a=NULL", "passed over"],
    )
    .await;
}

#[tokio::test]
async fn redis_dump_keeps_its_types_and_its_databases() {
    let dump = r#"[{"db":0,"key":"h","type":"hash","hash":{"f":"v"}},
        {"db":0,"key":"z","type":"zset","entries":[{"member":"m","score":1}]},
        {"db":2,"key":"h","type":"list","values":["a"]}]"#;
    let expected = [
        r#"--database 0: h={"f":"v"} z=[{"member":"m","score":1}]"#,
        r#"--database 2: h=["a"]"#,
    ];
    assert_eq!(proposals(dump).await, expected);
    expect_rejected(
        r#"{"key":"a","value":"1"}"#,
        "--database 1",
        "omit --database",
    )
    .await;
}

#[tokio::test]
async fn env_file_is_read_without_its_syntax() {
    let file = "# db\r\nA=x, y # note\r\nexport B=\"1\\n#2\" # note\n\nC='${D}\n\\n'\nE=\n";
    assert_eq!(
        proposals(file).await,
        ["--format env: A=x, y B=1\n#2 C=${D}\n\\n E="]
    );
    for (line, problem) in [
        ("A=${B}", "variable"),
        ("A=\"1\nB=2", "closing quote"),
        ("A='1'2", "after the closing"),
        ("A", "NAME=VALUE"),
    ] {
        expect_rejected(line, "--format env", problem).await;
    }
}
