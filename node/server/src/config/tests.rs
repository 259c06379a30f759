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

fn parse(text: &str) -> Result<ValidatedClusterFile, ConfigError> {
    ValidatedClusterFile::parse(text, Path::new("cluster.toml"))
}

/// Asserts that the cluster file, with the first `from` replaced by `to`, is rejected with a
/// message that contains `expected`.
fn assert_rejected(from: &str, to: &str, expected: &str) {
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
    load_with_resolver(cluster, config, change, &listen::system_resolver)
}

fn load_with_resolver(
    cluster: &str,
    config: &str,
    change: impl FnOnce(&mut Args),
    resolver: AddressResolver<'_>,
) -> Result<NodeConfig, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("cluster.toml"), cluster).unwrap();
    std::fs::write(dir.path().join("node.toml"), config).unwrap();
    let mut args = Args {
        config: Some(dir.path().join("node.toml")),
        ..Args::default()
    };
    change(&mut args);
    NodeConfig::load_with_resolver(&args, resolver)
}

const CONFIG: &str = "cluster = 'cluster.toml'\nnode = 'n2'\ndata = 'data'\n";

#[test]
fn zone_id_is_its_position_in_the_file() {
    let cluster = parse(CLUSTER).unwrap();
    assert_eq!(cluster.node_named("n2").unwrap().zone, ZoneId(2));
    assert_eq!(cluster.zone_name(ZoneId(1)), "us-east");
}

#[test]
fn certificate_in_the_file_causes_a_warning_only_while_tls_is_off() {
    for (tls, warnings) in [("off", 1), ("both", 0)] {
        let config = format!(
            "cluster = 'cluster.toml'\nnode = 'n1'\ndata = 'data'\ncert = 'n1.crt'\ntls = '{tls}'"
        );
        assert_eq!(
            load(CLUSTER, &config, |_| {})
                .unwrap()
                .unused_flag_warnings(&Args::default())
                .len(),
            warnings
        );
    }
}

#[test]
fn flags_that_the_configuration_overrides_cause_warnings() {
    let config = "cluster = \"cluster.toml\"\nnode = \"n1\"\ndata = \"data\"";
    let plain = load(CLUSTER, config, |_| {}).unwrap();
    let config = load(CLUSTER, config, |args| args.cert = Some("n1.crt".into())).unwrap();
    let args = Args {
        zone: Some("us-east".to_owned()),
        addr: Some("127.77.1.9:7400".to_owned()),
        cert: Some("n1.crt".into()),
        ..Args::default()
    };

    let warnings = config.unused_flag_warnings(&args);

    let flags: Vec<_> = warnings
        .iter()
        .filter_map(|warning| warning.split(' ').next())
        .collect();
    assert_eq!(flags, ["--addr", "--cert"]);
    assert!(plain.unused_flag_warnings(&Args::default()).is_empty());
}

#[test]
fn config_file_without_flags_configures_a_node() {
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
fn default_shard_count_is_odd_and_above_two_per_core_thread_unless_configured() {
    let shards = |file: &str, threads| {
        let config = load(CLUSTER, file, |args| args.core_threads = Some(threads));
        config.unwrap().default_shards
    };
    assert_eq!(
        [1, 2, 6, 256].map(|threads| shards(CONFIG, threads)),
        [5, 5, 13, 255]
    );
    let overridden = format!("default_shards = 4\n{CONFIG}");
    assert_eq!(shards(&overridden, 6), 4);
}

#[test]
fn default_shard_counts_spread_keys_that_repeat_a_number() {
    for threads in [1, 2, 4, 8, 16] {
        let config = load(CLUSTER, CONFIG, |args| args.core_threads = Some(threads));
        let shards = u32::from(config.unwrap().default_shards);
        let mut counts = vec![0; shards as usize];
        for n in 0..20_000 {
            let key = format!("user/{n}/profile/{n}");
            counts[meridian_proto::routing::shard_of(key.as_bytes(), shards) as usize] += 1;
        }
        let largest = counts.iter().max().unwrap();
        assert!(largest * shards < 23_000, "{counts:?}");
    }
}

#[test]
fn flags_override_the_config_file() {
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
fn missing_setting_error_names_its_flag() {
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
fn unknown_node_error_lists_the_known_nodes() {
    let message = load(CLUSTER, CONFIG, |args| args.node = Some("n9".into()))
        .unwrap_err()
        .to_string();
    assert!(
        message.contains("n9") && message.contains("n1, n2"),
        "{message}"
    );
}

#[test]
fn non_loopback_address_without_tls_requires_insecure() {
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
fn invalid_cluster_files_are_rejected() {
    assert_rejected(
        "name = \"eu-west\"",
        "name = \"us-east\"",
        "zone us-east appears more than once",
    );
    assert_rejected("id = 2", "id = 1", "node id 1 appears more than once");
    assert_rejected("id = 2", "id = 0", "node.id is 0");
    assert_rejected("id = 2", "id = 4294967296", "4294967295");
    assert_rejected(
        "name = \"n2\"",
        "name = \"n1\"",
        "node n1 appears more than once",
    );
    assert_rejected("name = \"n2\"", "name = \"n 2\"", "letters, digits");
    assert_rejected("zone = \"eu-west\"", "zone = \"mars\"", "zone mars");
    assert_rejected("127.77.1.2:7400", "127.77.1.2", "has no port");
    assert_rejected("127.77.1.2:7400", "127.77.1.2:http", "port is not a number");
    assert_rejected(
        "127.77.1.2:7400",
        "127.77.1.1:7400",
        "address 127.77.1.1:7400 appears more than once",
    );
    assert_rejected("cluster = \"demo\"", "cluster = \"\"", "cluster \"\"");
    assert_rejected(
        "peer_addr = \"127.77.1.2:7401\"",
        "",
        "missing field `peer_addr`",
    );
    assert_rejected("id = 2", "id = 2\nrack = 5", "unknown field `rack`");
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
fn out_of_range_numbers_and_unknown_fields_are_rejected() {
    for (line, expected) in [
        (
            "core_threads = 0",
            "core_threads is 0, but must be between 1 and 256",
        ),
        ("default_shards = 0", "default_shards is 0"),
        ("drain_ms = 999999999", "drain_ms"),
        ("[scrub]\nbytes_per_s = 0", "scrub.bytes_per_s is 0"),
        (
            "disk_stall_ms = 60",
            "disk_stall_ms is 60, but must be between 5000",
        ),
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
fn catch_up_space_follows_the_disk_unless_configured() {
    let bounds = |lines: &str| {
        let config = load(CLUSTER, &format!("{CONFIG}\n[bounds]\n{lines}"), |_| {});
        config.map(|config| (config.bounds, u64::from(config.core_threads)))
    };
    let (default, _) = bounds("").unwrap();
    assert!(default.is_outbox_elastic && default.catch_up_bytes > 0);

    let (set, cores) = bounds("catch_up_bytes = 6000\noutbox_bytes_max = 2000000").unwrap();
    assert_eq!(
        (set.is_outbox_elastic, set.catch_up_bytes),
        (false, 6000 / cores)
    );
    assert!(bounds("catch_up_bytes = -1").is_err());
}

#[test]
fn documented_examples_are_valid() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/examples");
    let args = Args {
        config: Some(dir.join("node.toml")),
        ..Args::default()
    };
    let config = NodeConfig::load(&args).unwrap();
    assert_eq!(config.cluster.nodes.len(), 3);
}

#[test]
fn required_tls_resolves_certificate_paths_and_allows_any_address() {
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
fn insecure_is_rejected_in_tls_mode_required_and_needed_in_mode_both() {
    let cluster = CLUSTER.replace("127.77.1.2", "0.0.0.0");
    let tls = |line: &str| load(&cluster, &format!("{CONFIG}{line}"), |_| {});
    let error_of = |line: &str| tls(line).unwrap_err().to_string();
    assert!(error_of("tls = 'required'\ninsecure = true").contains("remove one of the two"));
    assert!(error_of("tls = 'both'").contains("not a loopback address"));
    assert!(error_of("tls = 'on'").contains("expected one of `off`"));
    assert!(tls("tls = 'both'\ninsecure = true").unwrap().exposed);
}

#[test]
fn boolean_variables_accept_common_spellings() {
    use clap::Parser as _;
    let args = Args::try_parse_from(["kv-node", "--insecure"]).unwrap();
    assert!(args.insecure && !args.allow_fault_injection);
    for (text, set) in [("1", true), ("yes", true), ("", false), ("0", false)] {
        assert_eq!(args::parse_bool(text), Ok(set));
    }
    assert!(args::parse_bool("ture").is_err());
}

#[test]
fn ipv6_address_requires_brackets() {
    assert_rejected("127.77.1.1:7400", "::1:7400", "[::1]:7400");
    assert!(parse(&CLUSTER.replace("127.77.1.1:7400", "[::1]:7400")).is_ok());
}

#[test]
fn join_setting_in_the_file_applies_unless_a_flag_overrides_it() {
    const JOIN: &str = "join = '127.77.1.1:7401'\nnode = 'n4'\ndata = 'data'\nzone = 'eu-west'\n";
    let join_config = |config: &str, change: fn(&mut Args)| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        std::fs::write(&path, config).unwrap();
        let mut args = Args {
            config: Some(path),
            ..Args::default()
        };
        change(&mut args);
        JoinConfig::from_args(&args)
    };
    let by_file = join_config(JOIN, |_| ()).unwrap().unwrap();
    assert_eq!(by_file.peers, ["127.77.1.1:7401"]);
    assert_eq!(
        (by_file.node.as_str(), by_file.zone.as_str()),
        ("n4", "eu-west")
    );
    let by_flag = join_config(JOIN, |args| args.join = Some("127.77.1.2:7401".into()));
    assert_eq!(by_flag.unwrap().unwrap().peers, ["127.77.1.2:7401"]);
    let bootstraps = join_config(JOIN, |args| args.cluster = Some("cluster.toml".into()));
    assert!(bootstraps.unwrap().is_none());
    assert!(join_config(CONFIG, |_| ()).unwrap().is_none());
    let stray = join_config(CONFIG, |args| args.zone = Some("eu-west".into()));
    assert!(stray.unwrap_err().to_string().contains("add --join"));
    let malformed = join_config(JOIN, |args| args.join = Some("127.77.1.2:7401,".into()));
    assert!(malformed.unwrap_err().to_string().contains("has no port"));
}

#[test]
fn shared_configuration_joins_through_all_other_listed_peers() {
    let join_config = |node: &str, zone: &str| {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("cluster.toml"), CLUSTER).unwrap();
        let args = Args {
            cluster: Some(dir.path().join("cluster.toml")),
            join: Some("127.77.1.9:7401, 127.77.1.1:7401".into()),
            node: Some(node.into()),
            zone: Some(zone.into()),
            data: Some("data".into()),
            ..Args::default()
        };
        JoinConfig::from_args(&args).map(Option::unwrap)
    };
    let (listed, new) = (
        join_config("n1", "us-east").unwrap(),
        join_config("n3", "us-east").unwrap(),
    );
    assert!(listed.is_initial_member && !new.is_initial_member);
    assert_eq!(listed.peers, ["127.77.1.9:7401", "127.77.1.2:7401"]);
    assert_eq!(new.peers.len(), 3);
    let mismatch = join_config("n1", "eu-west").unwrap_err().to_string();
    assert!(mismatch.contains("places it in zone us-east"), "{mismatch}");
}

#[test]
fn memory_limit_lowers_the_defaults_but_not_explicit_settings() {
    let limited = |settings: &str| {
        load(CLUSTER, &format!("memory_limit_bytes = 536870912\nnode = 'n1'\ncluster = 'cluster.toml'\ndata = 'data'\n{settings}"), |_| ()).unwrap()
    };
    let by_default = limited("core_threads = 4");
    assert_eq!(
        (
            by_default.store.block_cache_bytes,
            by_default.bounds.record_cache_bytes
        ),
        (64 << 20, 8 << 20)
    );
    let explicit = limited(
        "core_threads = 4\nbounds.record_cache_bytes = 67108864\nstore.block_cache_bytes = 268435456",
    );
    assert_eq!(
        (
            explicit.store.block_cache_bytes,
            explicit.bounds.record_cache_bytes
        ),
        (256 << 20, 64 << 20)
    );
}

#[test]
fn console_hosts_must_be_plain_host_names() {
    let with_host = |host: &str| {
        load(
            CLUSTER,
            &format!("console_hosts = ['{host}']\n{CONFIG}"),
            |_| (),
        )
    };
    assert!(with_host("console.example.com").is_ok());
    for invalid in [
        "",
        "https://console.example.com",
        "console:443",
        "*.example.com",
    ] {
        assert!(with_host(invalid).is_err(), "{invalid}");
    }
}

#[test]
fn description_for_a_debug_bundle_omits_the_restore_test_command() {
    let config = format!("rehearse_command = ['env', 'KEY=hunter2']\n{CONFIG}");
    let text = load(CLUSTER, &config, |_| ())
        .unwrap()
        .describe_without_secrets();
    assert!(text.contains("block_cache_bytes") && !text.contains("hunter2"));
}

/// Returns a stub resolver that maps each host name to the given IP addresses and keeps the port.
fn stub_resolver(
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
fn loopback_host_name_in_a_multi_machine_cluster_requires_a_listen_override() {
    let cluster = CLUSTER
        .replace("127.77.1.1", "host1")
        .replace("127.77.1.2", "host2");
    let debian = stub_resolver(&[
        ("host1", &["10.0.0.1"]),
        ("host2", &["127.0.1.1"]),
        ("127.0.0.1", &["127.0.0.1"]),
    ]);
    let message = load_with_resolver(&cluster, CONFIG, |_| (), &debian)
        .unwrap_err()
        .to_string();
    assert!(message.contains("127.0.1.1 on this machine"), "{message}");
    assert!(
        message.contains("set listen = \"0.0.0.0:7400\""),
        "{message}"
    );
    let overridden = format!("{CONFIG}listen = '127.0.0.1:7400'\nlisten_peer = '127.0.0.1:7401'\n");
    assert!(load_with_resolver(&cluster, &overridden, |_| (), &debian).is_ok());
    let one_machine = stub_resolver(&[("host1", &["127.0.0.1"]), ("host2", &["127.0.1.1"])]);
    assert!(load_with_resolver(&cluster, CONFIG, |_| (), &one_machine).is_ok());
}

#[test]
fn optional_ports_with_a_loopback_host_name_are_accepted_and_reported() {
    let cluster = CLUSTER.replace("metrics_addr = \"127.77.1.1:7402\"", "");
    let cluster = cluster.replace(
        "peer_addr = \"127.77.1.2:7401\"",
        "peer_addr = \"127.77.1.2:7401\"\nmetrics_addr = \"host2:7402\"",
    );
    let resolver = stub_resolver(&[
        ("host2", &["127.0.1.1"]),
        ("localhost", &["127.0.0.1"]),
        ("127.77.1.1", &["127.77.1.1"]),
        ("127.77.1.2", &["127.77.1.2"]),
    ]);
    let reported = |lines: &str| {
        let config =
            load_with_resolver(&cluster, &format!("{CONFIG}{lines}"), |_| (), &resolver).unwrap();
        let reported = config.loopback_names.iter().map(|name| name.setting);
        (config.listen_redis, reported.collect::<Vec<_>>())
    };
    let (redis, settings) = reported("redis_addr = 'host2:6379'\nconsole_addr = 'host2:7404'");
    assert_eq!(redis, ["127.0.1.1:6379".parse().unwrap()]);
    assert_eq!(settings, ["metrics_addr", "redis_addr", "console_addr"]);
    let (_, settings) = reported("redis_addr = 'localhost:6379'\nconsole_addr = '127.77.1.2:7404'");
    assert_eq!(settings, ["metrics_addr"]);
}

#[test]
fn node_listens_on_every_address_of_its_host_name() {
    let cluster = CLUSTER.replace("127.77.1.2", "host2");
    let resolver = stub_resolver(&[
        ("host2", &["127.0.0.2", "127.0.0.1", "127.0.0.2"]),
        ("127.77.1.1", &["127.77.1.1"]),
    ]);
    let config = load_with_resolver(&cluster, CONFIG, |_| (), &resolver).unwrap();
    let listen = config.listen.iter().map(ToString::to_string);
    assert_eq!(
        listen.collect::<Vec<_>>(),
        ["127.0.0.1:7400", "127.0.0.2:7400"]
    );
}
