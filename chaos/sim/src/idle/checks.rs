//! The checks of the `idle` scenario. Their bounds are those of groups that exchange heartbeats.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_core::api::request::{GroupStatus, LocalRequest, ReadLevel, Request, Response};
use meridian_core::catalog::Mode;
use meridian_core::ids::{GroupId, ShardId};
use meridian_core::scripted::{TICK_MS, node_id};

use super::IdleRun;
use crate::rng::{MS, RandomDraws};
use crate::violation::{CheckerResult, Violation};
use crate::wan::requests::{get, put, value_of};

/// The longest election timeout, which is also the longest time between two checks of a leader's quorum.
const TIMEOUT_MS_MAX: u64 = 1_000;

/// The longest delay between two zones.
const DELAY_MS: u64 = 70;

/// The time in which a group elects a leader, even after several split votes.
const ELECTION_MS: u64 = 6_000;

/// The time in which a write reaches the other replicas.
const REPLICATION_MS: u64 = 3 * DELAY_MS;

/// The time in which a write reaches a mirror: two cuts.
const MIRROR_MS: u64 = 12_000;

/// The time in which an expiry is logged: one round of expiry, and a commit.
const EXPIRY_MS: u64 = 1_100 + 3 * DELAY_MS;

/// The time in which a quiet cluster comes to rest, including the return of leaders to their nodes.
const REST_S: u64 = 90;

/// A group's leader, as the leader itself reports it.
pub(super) struct Leader {
    pub(super) node: usize,
    term: u64,
    /// The running nodes that have a replica.
    pub(super) members: Vec<usize>,
}

pub(super) type Leaders = BTreeMap<GroupId, Leader>;

/// An acknowledged write of a new key.
pub(super) struct AckedWrite {
    key: String,
}

type Checked<T> = Result<T, Box<Violation>>;

impl IdleRun {
    fn violation<T>(&self, check: &'static str, message: String) -> Checked<T> {
        Err(Violation::new(check, self.cluster.now_ms * MS, message))
    }

    fn is_running(&self, node: usize) -> bool {
        self.cluster
            .nodes
            .get(node)
            .is_some_and(|node| node.core.is_some())
    }

    /// Returns the replicas of the keyspace on the running nodes. The request for them touches no replica.
    fn replicas(&mut self) -> BTreeMap<GroupId, Vec<(usize, GroupStatus)>> {
        let mut replicas: BTreeMap<GroupId, Vec<_>> = BTreeMap::new();
        for node in 0..self.topology.nodes() {
            let id = self
                .cluster
                .submit(node, Request::Local(LocalRequest::Groups));
            if let Some(Ok(Response::Groups(groups))) = self.cluster.take_response(id) {
                for status in groups
                    .into_iter()
                    .filter(|status| status.group.keyspace == self.keyspace)
                {
                    replicas
                        .entry(status.group)
                        .or_default()
                        .push((node, status));
                }
            }
        }
        replicas
    }

    pub(super) fn leaders(&mut self) -> Leaders {
        let leader_of = |(id, replicas): (GroupId, Vec<(usize, GroupStatus)>)| {
            let leaders = replicas.iter().filter(|(_, status)| status.is_leader);
            let (node, status) = leaders.max_by_key(|(_, status)| status.term)?;
            let leader = Leader {
                node: *node,
                term: status.term,
                members: replicas.iter().map(|(node, _)| *node).collect(),
            };
            Some((id, leader))
        };
        self.replicas().into_iter().filter_map(leader_of).collect()
    }

    fn delay_ms(&self) -> u64 {
        if self.mode == Mode::Sync { DELAY_MS } else { 0 }
    }

    /// Checks that every group comes to rest on all running nodes, and audits the cores meanwhile.
    pub(super) fn check_rest(&mut self) -> CheckerResult {
        let mut awake: BTreeSet<GroupId> = self.replicas().into_keys().collect();
        for _ in 0..REST_S {
            self.cluster.run(1_000);
            let mut cores = self
                .cluster
                .nodes
                .iter()
                .filter_map(|node| node.core.as_ref());
            if let Some(problem) = cores.find_map(|core| core.audit().err()) {
                return self.violation("audit", problem);
            }

            for (id, replicas) in self.replicas() {
                let rests = replicas
                    .iter()
                    .all(|(_, status)| status.rested_ms > Some(0));
                if rests {
                    awake.remove(&id);
                }
            }
            if awake.is_empty() {
                return Ok(());
            }
        }
        self.violation(
            "rest",
            format!("these groups stay awake without requests: {awake:?}"),
        )
    }

    /// Checks that in each group that `victim` has led, a follower gives up on it within an election timeout.
    pub(super) fn check_suspicion(
        &mut self,
        before: &Leaders,
        victim: usize,
        run_ms: impl Fn(&mut Self, u64),
    ) -> CheckerResult {
        run_ms(self, TIMEOUT_MS_MAX + self.delay_ms());

        for (id, replicas) in self.replicas() {
            let Some(old) = before
                .get(&id)
                .filter(|old| old.node == victim && old.members.len() > 1)
            else {
                continue;
            };
            let mut followers = replicas.iter().filter(|(node, _)| *node != victim);
            if followers.all(|(_, status)| {
                (status.leader, status.term) == (Some(node_id(victim)), old.term)
            }) {
                return self.violation(
                    "failover",
                    format!(
                        "{id} still follows n{} after an election timeout",
                        victim + 1
                    ),
                );
            }
        }
        Ok(())
    }

    /// Checks that `victim`, which receives nothing, steps down within two checks of its quorum.
    pub(super) fn check_step_down(&mut self, before: &Leaders, victim: usize) -> CheckerResult {
        let bound_ms = TIMEOUT_MS_MAX + self.delay_ms() + TICK_MS;
        self.cluster.run(bound_ms);

        let has_followers = |id: &GroupId| before.get(id).is_some_and(|old| old.members.len() > 1);
        let leaders = self.leaders();
        match leaders
            .iter()
            .find(|(id, leader)| leader.node == victim && has_followers(id))
        {
            Some((id, _)) => self.violation(
                "failover",
                format!("n{} leads {id} without a quorum", victim + 1),
            ),
            None => Ok(()),
        }
    }

    /// Checks that every group with a majority besides `absent` gets a leader that all of it follows.
    pub(super) fn check_leaders(&mut self, absent: Option<usize>) -> CheckerResult {
        let is_led = |replicas: &[(usize, GroupStatus)]| {
            let present = || replicas.iter().filter(|(node, _)| Some(*node) != absent);
            let leader = present().find(|(_, status)| status.is_leader);
            let follows = |(node, _): &(usize, GroupStatus)| {
                present()
                    .filter(|(_, status)| status.leader == Some(node_id(*node)))
                    .count()
                    * 2
                    > present().count()
            };
            present().count() == 0 || leader.is_some_and(follows)
        };

        let deadline_ms = self.cluster.now_ms + ELECTION_MS;
        loop {
            let leaderless = self
                .replicas()
                .into_iter()
                .find(|(_, replicas)| !is_led(replicas));
            match leaderless {
                None => return Ok(()),
                Some((id, _)) if self.cluster.now_ms >= deadline_ms => {
                    return self.violation("failover", format!("{id} has no leader"));
                }
                Some(_) => self.cluster.run(100),
            }
        }
    }

    /// Writes a new key of `shard` through `node`, and retries as a client would.
    pub(super) fn write(
        &mut self,
        shard: ShardId,
        node: usize,
        expires_at_ms: Option<u64>,
    ) -> Checked<AckedWrite> {
        let sharding = self.cluster.catalog().sharding_of(self.keyspace);
        let mut keys = (0..).map(|number| format!("key-{}-{number}", self.writes));
        let key = keys
            .find(|key| sharding.is_none_or(|sharding| sharding.shard_of(key.as_bytes()) == shard));
        let key = key.unwrap_or_default();

        let mut write = put(&mut self.cluster, self.keyspace, &key, key.clone());
        write.expires_at_ms = expires_at_ms;
        let deadline_ms = self.cluster.now_ms + ELECTION_MS;
        while let Err(error) = self.cluster.call(node, write.clone()) {
            if self.cluster.now_ms >= deadline_ms {
                return self.violation(
                    "liveness",
                    format!("n{} cannot write {key}: {error}", node + 1),
                );
            }
            self.cluster.run(100);
        }
        self.writes += 1;
        Ok(AckedWrite { key })
    }

    /// Writes to any group that another node than `absent` leads.
    pub(super) fn write_without(&mut self, absent: usize) -> Checked<Option<AckedWrite>> {
        let leaders = self.leaders();
        let others = leaders.iter().filter(|(_, leader)| leader.node != absent);
        let others: Vec<_> = others.map(|(id, leader)| (id.shard, leader.node)).collect();
        let chosen = self.rng.pick(&others).copied();
        chosen
            .map(|(shard, node)| self.write(shard, node, None))
            .transpose()
    }

    /// Writes to a group that another node has taken over from `former`.
    pub(super) fn write_in_group_of(
        &mut self,
        before: &Leaders,
        former: usize,
    ) -> Checked<Option<AckedWrite>> {
        let mut leaders = self.leaders().into_iter();
        let chosen = leaders.find(|(id, _)| before.get(id).is_some_and(|old| old.node == former));
        chosen
            .map(|(id, leader)| self.write(id.shard, leader.node, None))
            .transpose()
    }

    /// Checks that a linearizable read at `node` fails or reflects `write`.
    pub(super) fn check_read(&mut self, write: &AckedWrite, node: usize) -> CheckerResult {
        match self.cluster.call(
            node,
            get(self.keyspace, &write.key, ReadLevel::Linearizable),
        ) {
            Ok(response) if value_of(&response).is_none() => self.violation(
                "linear",
                format!("n{} reads without {}", node + 1, write.key),
            ),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Checks that a write after a rest reaches every copy. `extra_ms` allows for a fault.
    pub(super) fn check_replication(&mut self, extra_ms: u64) -> CheckerResult {
        let write = self.write_without(usize::MAX)?;
        write.map_or(Ok(()), |write| self.check_arrival(&write, extra_ms))
    }

    /// Checks that `write` reaches every copy, without any request in the meantime.
    pub(super) fn check_arrival(&mut self, write: &AckedWrite, extra_ms: u64) -> CheckerResult {
        self.cluster.run(REPLICATION_MS + extra_ms);
        let shard = self.shard_of(write);
        let counts: BTreeSet<u64> = self.key_counts(shard).collect();
        if counts.len() > 1 {
            return self.violation("lag", format!("a replica of {shard:?} lacks {}", write.key));
        }

        if self.mode == Mode::Snapshot {
            self.cluster.run(MIRROR_MS);
        }
        for node in (0..self.topology.nodes())
            .filter(|node| self.is_running(*node))
            .collect::<Vec<_>>()
        {
            let response = self
                .cluster
                .call(node, get(self.keyspace, &write.key, ReadLevel::Eventual));
            if response.as_ref().ok().and_then(value_of) != Some(Bytes::from(write.key.clone())) {
                return self.violation(
                    "lag",
                    format!("n{} lacks {}: {response:?}", node + 1, write.key),
                );
            }
        }
        Ok(())
    }

    /// Checks that every replica removes a key soon after its TTL, although nothing reads it.
    pub(super) fn check_expiry(&mut self) -> CheckerResult {
        let leaders: Vec<_> = self
            .leaders()
            .iter()
            .map(|(id, leader)| (id.shard, leader.node))
            .collect();
        let Some((shard, node)) = self.rng.pick(&leaders).copied() else {
            return self.violation("failover", "no group has a leader".to_owned());
        };

        let before: u64 = self.key_counts(shard).max().unwrap_or(0);
        let ttl_ms = self.rng.between(2_000, 15_000);
        let (expires_at_ms, end_ms) = (
            self.cluster.clock(node).wall_ms + ttl_ms,
            self.cluster.now_ms + ttl_ms,
        );
        let write = self.write(shard, node, Some(expires_at_ms))?;
        let left_ms = (end_ms + EXPIRY_MS).saturating_sub(self.cluster.now_ms);
        self.cluster.run(left_ms);

        if self.key_counts(shard).any(|keys| keys != before) {
            return self.violation("expiry", format!("{} outlives its TTL", write.key));
        }
        Ok(())
    }

    fn shard_of(&self, write: &AckedWrite) -> ShardId {
        let sharding = self.cluster.catalog().sharding_of(self.keyspace);
        sharding.map_or(ShardId(0), |sharding| {
            sharding.shard_of(write.key.as_bytes())
        })
    }

    /// Returns the number of keys on each replica of `shard`, in all zones.
    fn key_counts(&mut self, shard: ShardId) -> impl Iterator<Item = u64> + use<> {
        let groups = self
            .replicas()
            .into_iter()
            .filter(move |(id, _)| id.shard == shard);
        groups
            .flat_map(|(_, replicas)| replicas)
            .map(|(_, status)| status.counts.keys)
    }
}
