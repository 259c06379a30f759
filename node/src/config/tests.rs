use std::path::{Path, PathBuf};

use meridian_causal::ZoneId;

use super::*;

const CLUSTER: &str = r#"
cluster = "demo"
[[zone]]
name = "us-east"
[[zone]]
name = "eu-west"
[[node]]
name = "n1"
id = 1
zone = "us-east"
addr = "127.77.1.1:7400"
peer_addr = "127.77.1.1:7401"
metrics_addr = "127.77.1.1:7402"
[[node]]
name = "n2"
id = 2
zone = "eu-west"
addr = "127.77.1.2:7400"
peer_addr = "127.77.1.2:7401"
"#;

fn parse(text: &str) -> Result<Cluster, ConfigError> {
    Cluster::parse(text, Path::new("cluster.toml"))
}

/// Asserts that the cluster file, with the first `from` replaced by `to`, is rejected with a
/// message that contains `expected`.
fn refused(from: &str, to: &str, expected: &str) {
    let message = parse(&CLUSTER.replacen(from, to, 1))
        .unwrap_err()
        .to_string();
    assert!(message.contains(expected), "{message}");
}

fn load(
    cluster: &str,
    config: &str,
    change: impl FnOnce(&mut Args),
) -> Result<NodeConfig, ConfigError> {
    load_by(cluster, config, change, &listening::system)
}

fn load_by(
    cluster: &str,
    config: &str,
    change: impl FnOnce(&mut Args),
    names: Resolve<'_>,
) -> Result<NodeConfig, ConfigError> {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("cluster.toml"), cluster).unwrap();
    std::fs::write(folder.path().join("node.toml"), config).unwrap();
    let mut args = Args {
        config: Some(folder.path().join("node.toml")),
        ..Args::default()
    };
    change(&mut args);
    NodeConfig::load_by(&args, names)
}

const CONFIG: &str = "cluster = 'cluster.toml'\nnode = 'n2'\ndata = 'data'\n";

#[test]
fn a_zone_id_is_its_position_in_the_file() {
    let cluster = parse(CLUSTER).unwrap();
    assert_eq!(cluster.node_named("n2").unwrap().zone, ZoneId(2));
    assert_eq!(cluster.zone_name(ZoneId(1)), "us-east");
}

#[test]
fn a_file_alone_configures_a_node() {
    let config = load(CLUSTER, CONFIG, |_| ()).unwrap();
    assert_eq!(config.node.name, "n2");
    assert_eq!(config.listen[0].to_string(), "127.77.1.2:7400");
    assert!(config.listen_metrics.is_empty());
    assert!(
        config.data.is_absolute(),
        "relative to the configuration file"
    );
    assert!(!config.fault_injection && !config.exposed);
}

#[test]
fn a_keyspace_has_two_shards_for_each_core_thread_unless_the_file_says_otherwise() {
    let shards = |file: &str, threads| {
        let config = load(CLUSTER, file, |args| args.core_threads = Some(threads));
        config.unwrap().default_shards
    };
    assert_eq!(
        [1, 2, 6, 256].map(|threads| shards(CONFIG, threads)),
        [4, 4, 12, 256]
    );
    let told = format!("default_shards = 3\n{CONFIG}");
    assert_eq!(shards(&told, 6), 3);
}

#[test]
fn flags_win_over_the_file() {
    let config = load(CLUSTER, CONFIG, |args| {
        args.node = Some("n1".into());
        args.data = Some(PathBuf::from("/elsewhere"));
        args.core_threads = Some(3);
    })
    .unwrap();
    assert_eq!((config.node.name.as_str(), config.core_threads), ("n1", 3));
    assert_eq!(config.data, PathBuf::from("/elsewhere"));
    assert_eq!(config.listen_metrics[0].port(), 7402);
}

#[test]
fn what_is_missing_is_named_with_its_flag() {
    let message = NodeConfig::load(&Args::default()).unwrap_err().to_string();
    assert!(
        message.contains("cluster file") && message.contains("--cluster"),
        "{message}"
    );
    let message = load(CLUSTER, "cluster = 'cluster.toml'\nnode = 'n1'", |_| ())
        .unwrap_err()
        .to_string();
    assert!(message.contains("--data"), "{message}");
    let message = load(CLUSTER, "cluster = 'cluster.toml'\ndata = 'd'", |_| ())
        .unwrap_err()
        .to_string();
    assert!(message.contains("--node"), "{message}");
}

#[test]
fn a_node_that_is_not_listed_is_refused_with_those_that_are() {
    let message = load(CLUSTER, CONFIG, |args| args.node = Some("n9".into()))
        .unwrap_err()
        .to_string();
    assert!(
        message.contains("n9") && message.contains("n1, n2"),
        "{message}"
    );
}

#[test]
fn an_address_others_can_reach_needs_insecure() {
    let cluster = CLUSTER.replace("127.77.1.2:7401", "0.0.0.0:7401");
    let message = load(&cluster, CONFIG, |_| ()).unwrap_err().to_string();
    assert!(message.contains("--insecure"), "{message}");
    assert!(
        load(&cluster, CONFIG, |args| args.insecure = true)
            .unwrap()
            .exposed
    );
}

#[test]
fn files_that_make_no_sense_are_refused() {
    refused(
        "name = \"eu-west\"",
        "name = \"us-east\"",
        "zone us-east appears more than once",
    );
    refused("id = 2", "id = 1", "node id 1 appears more than once");
    refused("id = 2", "id = 0", "node.id is 0");
    refused("id = 2", "id = 4294967296", "4294967295");
    refused(
        "name = \"n2\"",
        "name = \"n1\"",
        "node n1 appears more than once",
    );
    refused("name = \"n2\"", "name = \"n 2\"", "letters, digits");
    refused("zone = \"eu-west\"", "zone = \"mars\"", "zone mars");
    refused("127.77.1.2:7400", "127.77.1.2", "has no port");
    refused("127.77.1.2:7400", "127.77.1.2:http", "port is not a number");
    refused(
        "127.77.1.2:7400",
        "127.77.1.1:7400",
        "address 127.77.1.1:7400 appears more than once",
    );
    refused("cluster = \"demo\"", "cluster = \"\"", "cluster \"\"");
    refused(
        "peer_addr = \"127.77.1.2:7401\"",
        "",
        "missing field `peer_addr`",
    );
    refused("id = 2", "id = 2\nrack = 5", "unknown field `rack`");
    assert!(
        parse("cluster = 'x'")
            .unwrap_err()
            .to_string()
            .contains("no zone")
    );
    assert!(
        parse("cluster = 'x'\n[[zone]]\nname = 'a'")
            .unwrap_err()
            .to_string()
            .contains("no node")
    );
}

#[test]
fn numbers_out_of_range_and_unknown_fields_are_refused() {
    for (line, expected) in [
        (
            "core_threads = 0",
            "core_threads is 0, but must be between 1 and 256",
        ),
        ("default_shards = 0", "default_shards is 0"),
        ("drain_ms = 999999999", "drain_ms"),
        (
            "redis_answer_ms = 5",
            "redis_answer_ms is 5, but must be between 100",
        ),
        ("speed = 'high'", "unknown field `speed`"),
        ("[timing]\ntick_ms = 0", "timing.tick_ms is 0"),
        (
            "[timing]\nelection_ticks = 2",
            "timing.election_ticks is 2, but must be between 6",
        ),
        ("[bounds]\nlog_bytes_max = 10", "bounds.log_bytes_max is 10"),
        ("[timing]\nticks = 1", "unknown field `ticks`"),
    ] {
        let message = load(CLUSTER, &format!("{CONFIG}{line}\n"), |_| ())
            .unwrap_err()
            .to_string();
        assert!(message.contains(expected), "{line}: {message}");
    }
}

#[test]
fn the_documented_examples_are_valid() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/examples");
    let args = Args {
        config: Some(folder.join("node.toml")),
        ..Args::default()
    };
    let config = NodeConfig::load(&args).unwrap();
    assert_eq!(config.cluster.nodes.len(), 3);
}

#[test]
fn tls_finds_its_certificate_beside_the_file_and_opens_every_address() {
    let cluster = CLUSTER.replace("127.77.1.2", "0.0.0.0");
    let tls = |line: &str| load(&cluster, &format!("{CONFIG}{line}"), |_| {});
    let config = tls("tls = 'required'").unwrap();
    let cert = config.tls.files.unwrap().cert.unwrap();
    assert!(cert.ends_with("certs/n2.crt"), "{}", cert.display());
    assert!(cert.is_absolute() && !config.exposed);
    let config = tls("tls = 'required'\ncert = '/etc/tls/tls.crt'").unwrap();
    let files = config.tls.files.unwrap();
    assert_eq!(files.ca, Path::new("/etc/tls/ca.crt"));
}

#[test]
fn plain_text_beside_required_tls_is_refused_and_both_speak_plain_text() {
    let cluster = CLUSTER.replace("127.77.1.2", "0.0.0.0");
    let tls = |line: &str| load(&cluster, &format!("{CONFIG}{line}"), |_| {});
    let refused = |line: &str| tls(line).unwrap_err().to_string();
    assert!(refused("tls = 'required'\ninsecure = true").contains("remove one of the two"));
    assert!(refused("tls = 'both'").contains("not a loopback address"));
    assert!(refused("tls = 'on'").contains("expected one of `off`"));
    assert!(tls("tls = 'both'\ninsecure = true").unwrap().exposed);
}

#[test]
fn a_variable_is_set_as_people_set_it() {
    use clap::Parser as _;
    let args = Args::try_parse_from(["kv-node", "--insecure"]).unwrap();
    assert!(args.insecure && !args.allow_fault_injection);
    for (text, set) in [("1", true), ("yes", true), ("", false), ("0", false)] {
        assert_eq!(args::is_set(text), Ok(set));
    }
    assert!(args::is_set("ture").is_err());
}

#[test]
fn an_address_of_six_words_stands_in_brackets() {
    refused("127.77.1.1:7400", "::1:7400", "[::1]:7400");
    assert!(parse(&CLUSTER.replace("127.77.1.1:7400", "[::1]:7400")).is_ok());
}

#[test]
fn a_node_joins_by_its_file_until_a_flag_says_otherwise() {
    const JOIN: &str = "join = '127.77.1.1:7401'\nnode = 'n4'\ndata = 'data'\nzone = 'eu-west'\n";
    let joining = |config: &str, change: fn(&mut Args)| {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.toml");
        std::fs::write(&path, config).unwrap();
        let mut args = Args {
            config: Some(path),
            ..Args::default()
        };
        change(&mut args);
        Joining::of(&args)
    };
    let by_file = joining(JOIN, |_| ()).unwrap().unwrap();
    assert_eq!(by_file.through, "127.77.1.1:7401");
    assert_eq!(
        (by_file.node.as_str(), by_file.zone.as_str()),
        ("n4", "eu-west")
    );
    let by_flag = joining(JOIN, |args| args.join = Some("127.77.1.2:7401".into()));
    assert_eq!(by_flag.unwrap().unwrap().through, "127.77.1.2:7401");
    let founds = joining(JOIN, |args| args.cluster = Some("cluster.toml".into()));
    assert!(founds.unwrap().is_none());
    assert!(joining(CONFIG, |_| ()).unwrap().is_none());
    let both = joining(&format!("cluster = 'cluster.toml'\n{JOIN}"), |_| ());
    assert!(
        both.unwrap_err()
            .to_string()
            .contains("both `cluster` and `join`")
    );
}

/// Returns a stub resolver that maps each host name to the given IP addresses and keeps the port.
fn named(
    names: &'static [(&'static str, &'static [&'static str])],
) -> impl Fn(&str) -> std::io::Result<Vec<SocketAddr>> {
    move |address: &str| {
        let (host, port) = address.rsplit_once(':').unwrap();
        let found = names.iter().find(|(name, _)| *name == host);
        let ips = found.map_or(&[][..], |(_, ips)| *ips);
        let addresses = ips.iter().map(|ip| format!("{ip}:{port}").parse().unwrap());
        Ok(addresses.collect())
    }
}

#[test]
fn a_machine_whose_own_name_leads_back_to_it_is_told_to_listen_elsewhere() {
    let cluster = CLUSTER
        .replace("127.77.1.1", "host1")
        .replace("127.77.1.2", "host2");
    let debian = named(&[
        ("host1", &["10.0.0.1"]),
        ("host2", &["127.0.1.1"]),
        ("127.0.0.1", &["127.0.0.1"]),
    ]);
    let message = load_by(&cluster, CONFIG, |_| (), &debian)
        .unwrap_err()
        .to_string();
    assert!(message.contains("127.0.1.1 on this machine"), "{message}");
    assert!(
        message.contains("set listen = \"0.0.0.0:7400\""),
        "{message}"
    );
    let told = format!("{CONFIG}listen = '127.0.0.1:7400'\nlisten_peer = '127.0.0.1:7401'\n");
    assert!(load_by(&cluster, &told, |_| (), &debian).is_ok());
    let one_machine = named(&[("host1", &["127.0.0.1"]), ("host2", &["127.0.1.1"])]);
    assert!(load_by(&cluster, CONFIG, |_| (), &one_machine).is_ok());
}

#[test]
fn doors_by_the_machines_own_name_listen_as_ever_and_are_told() {
    let cluster = CLUSTER.replace("metrics_addr = \"127.77.1.1:7402\"", "");
    let cluster = cluster.replace(
        "peer_addr = \"127.77.1.2:7401\"",
        "peer_addr = \"127.77.1.2:7401\"\nmetrics_addr = \"host2:7402\"",
    );
    let names = named(&[
        ("host2", &["127.0.1.1"]),
        ("localhost", &["127.0.0.1"]),
        ("127.77.1.1", &["127.77.1.1"]),
        ("127.77.1.2", &["127.77.1.2"]),
    ]);
    let told = |doors: &str| {
        let config = load_by(&cluster, &format!("{CONFIG}{doors}"), |_| (), &names).unwrap();
        let told = config.only_here.iter().map(|only| only.setting);
        (config.listen_redis, told.collect::<Vec<_>>())
    };
    let (redis, settings) = told("redis_addr = 'host2:6379'\nconsole_addr = 'host2:7404'");
    assert_eq!(redis, ["127.0.1.1:6379".parse().unwrap()]);
    assert_eq!(settings, ["metrics_addr", "redis_addr", "console_addr"]);
    let (_, settings) = told("redis_addr = 'localhost:6379'\nconsole_addr = '127.77.1.2:7404'");
    assert_eq!(settings, ["metrics_addr"]);
}

#[test]
fn every_address_of_a_name_is_listened_on() {
    let cluster = CLUSTER.replace("127.77.1.2", "host2");
    let names = named(&[
        ("host2", &["127.0.0.2", "127.0.0.1", "127.0.0.2"]),
        ("127.77.1.1", &["127.77.1.1"]),
    ]);
    let config = load_by(&cluster, CONFIG, |_| (), &names).unwrap();
    let listen = config.listen.iter().map(ToString::to_string);
    assert_eq!(
        listen.collect::<Vec<_>>(),
        ["127.0.0.1:7400", "127.0.0.2:7400"]
    );
}
