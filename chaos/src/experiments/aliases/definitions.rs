//! Turns the flags of each command into an experiment file.

use az::SaturatingAs;
use meridian_cluster::topology::ClusterShape;

use super::flags::{
    BankFlags, CacheFlags, LocalFlags, LocksFlags, MirrorsFlags, RedisFlags, RedisReadsFlags,
    WatchFlags,
};

/// How long a killed node stays down to let the others elect a leader.
const ELECTION_MS: u64 = 1_500;

/// How long a partition of `redis` lasts. It is longer than the time for which a node retries a command.
const PARTITION_MS: u64 = 3_000;

/// The `[[fault]]` tables of a file, each of which follows the previous one.
#[derive(Default)]
struct FaultTables {
    text: String,
    length_ms: u64,
}

impl FaultTables {
    /// Adds a fault that occurs `times` times, each after a pause of `pause_ms`.
    fn add(self, times: u64, pause_ms: u64, fault: &str, for_ms: u64) -> Self {
        let mut tables = self.add_after(times, &format!("\"{pause_ms}ms\""), fault, for_ms);
        tables.length_ms = tables
            .length_ms
            .saturating_add(times.saturating_mul(pause_ms));
        tables
    }

    fn add_after(mut self, times: u64, after: &str, fault: &str, for_ms: u64) -> Self {
        if times > 0 {
            let duration = (for_ms > 0).then(|| format!("for = \"{for_ms}ms\"\n"));
            let repetition = (times > 1).then(|| format!("times = {times}\n"));
            let options: String = duration.into_iter().chain(repetition).collect();
            self.text = format!(
                "{}\n[[fault]]\nafter = {after}\n{fault}\n{options}",
                self.text
            );
            self.length_ms = self.length_ms.saturating_add(times.saturating_mul(for_ms));
        }
        self
    }

    /// Returns the file. `settings` is all that precedes the faults, and the load continues for `rest_ms` after them.
    fn into_file(self, about: &str, settings: &str, rest_ms: u64) -> String {
        let length_ms = self.length_ms.saturating_add(rest_ms);
        format!(
            "about = \"{about}\"\nlength = \"{length_ms}ms\"\n{settings}\n{}",
            self.text
        )
    }
}

/// Returns the settings for a cluster of this shape without delays.
fn shape_settings(shape: ClusterShape) -> String {
    let zones: Vec<String> = ('a'..='z')
        .take(shape.zones.into())
        .map(String::from)
        .collect();
    format!(
        "zones = {zones:?}\nnodes = {}\ndelay = \"0ms\"",
        shape.nodes_per_zone
    )
}

/// Returns the settings for three zones with these delays.
fn link_settings(delays_ms: &[u64]) -> Result<String, String> {
    let [ab, bc, ac] = delays_ms else {
        return Err(format!(
            "--delays-ms needs three values such as 30,50,70, but got {} value(s)",
            delays_ms.len()
        ));
    };
    let link = |from, to, ms| {
        format!("\n[[link]]\nbetween = [\"{from}\", \"{to}\"]\ndelay = \"{ms}ms\"\n")
    };
    Ok([link('a', 'b', ab), link('b', 'c', bc), link('a', 'c', ac)].concat())
}

pub(super) fn local(flags: &LocalFlags) -> String {
    let LocalFlags {
        kills,
        every_ms,
        writers,
        lossy,
        ..
    } = *flags;
    let (shape, kill) = (shape_settings(flags.cluster), "kill = \"any-node\"");

    // Some nodes return before an election, and some after it.
    FaultTables::default()
        .add(kills.div_ceil(3), every_ms, kill, ELECTION_MS)
        .add(kills.saturating_add(1) / 3, every_ms / 2, kill, 10)
        .add(kills / 3, every_ms / 4 * 3, kill, ELECTION_MS / 2)
        .into_file(
            "Random nodes are killed under a full load of writes.",
            &format!("{shape}\npower-loss = {lossy}\n\n[workload.writes]\nwriters = {writers}"),
            every_ms,
        )
}

pub(super) fn bank(flags: &BankFlags) -> String {
    let BankFlags {
        accounts, clients, ..
    } = *flags;
    let (length_ms, pause_ms) = (
        (flags.minutes * 60_000.0).max(1.0).saturating_as::<u64>(),
        u64::from(flags.kill_every) * 1_000,
    );
    let history = flags
        .history
        .as_deref()
        .map(|path| format!("\nhistory = {}", toml::Value::from(path)));

    let kills = (length_ms - 1) / (pause_ms + ELECTION_MS);
    let faults = FaultTables::default().add(kills, pause_ms, "kill = \"any-node\"", ELECTION_MS);
    let (shape, rest_ms) = (shape_settings(flags.cluster), length_ms - faults.length_ms);
    faults.into_file(
        "Random nodes are killed while clients transfer money.",
        &format!(
            "{shape}\n\n[workload.bank]\naccounts = {accounts}\nclients = {clients}{}",
            history.unwrap_or_default()
        ),
        rest_ms,
    )
}

pub(super) fn watch(flags: &WatchFlags) -> String {
    let WatchFlags {
        changes,
        leader_changes,
        drops,
        writers,
        ..
    } = *flags;
    let interval = |times: u64| (changes / times.saturating_add(1)).max(1);
    let (after, resume_every) = (interval(leader_changes).to_string(), interval(drops));

    FaultTables::default()
        .add_after(leader_changes, &after, "kill = \"any-leader\"", 2 * ELECTION_MS)
        .into_file(
            "Leaders are killed while a watch is repeatedly dropped and resumed.",
            &format!(
                "zones = [\"a\"]\nnodes = 3\nmin-writes = {changes}\n\n[workload.watch]\nwriters = {writers}\nresume-every = {resume_every}"
            ),
            1_000,
        )
}

pub(super) fn locks(flags: &LocksFlags) -> String {
    let LocksFlags {
        acquisitions,
        contenders,
        ttl,
        pause_one_in,
        cluster,
        ..
    } = *flags;
    let mode = match cluster.zones {
        1 => "async",
        2 => "snapshot",
        _ => "sync",
    };

    FaultTables::default().into_file(
        "Processes compete for a lease, and some are paused while they hold it.",
        &format!(
            "{}\nmin-writes = {acquisitions}\n\n[workload.locks]\ncontenders = {contenders}\nttl-ms = {ttl}\n\
             pause-one-in = {pause_one_in}\n\n[[keyspace]]\nmode = \"{mode}\"",
            shape_settings(cluster)
        ),
        1_000,
    )
}

pub(super) fn cache(flags: &CacheFlags) -> Result<String, String> {
    let CacheFlags {
        mode,
        max_age_ms,
        keys,
        ..
    } = flags;
    let phase_ms = u64::from(flags.seconds) * 1_000;
    if phase_ms <= *max_age_ms {
        return Err("--seconds is too short: each phase must last longer than --max-age-ms so that cached values can expire".to_owned());
    }

    let (links, home) = (
        link_settings(&flags.delays_ms)?,
        if mode == "sync" { "\nhome = \"a\"" } else { "" },
    );
    Ok(FaultTables::default()
        .add(1, phase_ms, "cut = [\"c\"]", phase_ms)
        .add(1, phase_ms, "kill = \"c\"", phase_ms)
        .into_file(
            "The zone of a client's cache is partitioned, and then its node is killed.",
            &format!("{links}\n[workload.cache]\nkeys = {keys}\nmax-age-ms = {max_age_ms}\n\n[[keyspace]]\nmode = \"{mode}\"\nshards = 8{home}"),
            phase_ms,
        ))
}

pub(super) fn mirrors(flags: &MirrorsFlags) -> Result<String, String> {
    let MirrorsFlags {
        kills,
        interval_ms,
        shards,
        chains,
        keys,
        batches,
        value_bytes,
        ..
    } = *flags;
    let links = link_settings(&flags.delays_ms)?;

    Ok(FaultTables::default().add_after(kills, "\"transfer\"", "kill = \"b\"", 150).into_file(
        "A mirror is killed while it receives a snapshot.",
        &format!(
            "{links}\n[workload.mirrors]\nchains = {chains}\nkeys = {keys}\nbatches = {batches}\nvalue-bytes = {value_bytes}\n\n\
             [[keyspace]]\nmode = \"snapshot\"\ninterval = \"{interval_ms}ms\"\nshards = {shards}"
        ),
        1_000,
    ))
}

pub(super) fn redis(flags: &RedisFlags) -> String {
    let RedisFlags {
        kills,
        partitions,
        clients,
        delay_ms,
        ..
    } = *flags;

    // The leader of the first shard runs the contended transactions, so it gets more than its share.
    FaultTables::default()
        .add(kills.div_ceil(2), 1_500, "kill = \"leader\"", ELECTION_MS)
        .add(partitions.div_ceil(2), 1_500, "cut = [\"leader\"]", PARTITION_MS)
        .add(kills / 2, 1_500, "kill = \"any-leader\"", ELECTION_MS)
        .add(partitions / 2, 1_500, "cut = [\"any-leader\"]", PARTITION_MS)
        .into_file(
            "Leaders are killed and partitioned under Redis increments, scripts and job queues.",
            &format!("delay = \"{delay_ms}ms\"\n\n[workload.redis]\nclients = {clients}\n\n[[keyspace]]\nmode = \"sync\""),
            2_000,
        )
}

pub(super) fn redis_reads(flags: &RedisReadsFlags) -> Result<String, String> {
    let (links, pairs, pause_ms) = (
        link_settings(&flags.delays_ms)?,
        flags.pairs,
        u64::from(flags.seconds) * 1_000,
    );
    let split = FaultTables::default().add(1, pause_ms, "split = 6", 0);

    let modes = (0..flags.rounds).flat_map(|_| ["snapshot", "async", "sync"]);
    let faults = modes.fold(split, |faults, mode| {
        faults.add(1, pause_ms, &format!("alter = \"{mode}\""), 0)
    });
    Ok(faults.into_file(
        "Redis clients read several keys at once, through a split and every mode.",
        &format!("{links}\n[workload.redis-reads]\npairs = {pairs}\n\n[[keyspace]]\nmode = \"sync\"\nhome = \"a\"\nshards = 3"),
        pause_ms,
    ))
}
