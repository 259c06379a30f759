//! The kinds of faults, and the actions that inject and undo them.

use meridian_core::api::node_condition::NodeCondition;

use crate::scenario::Topology;

/// A kind of fault or operator action that a simulation can inject and counts in its reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// Blocks all links between two zones, in both directions.
    PartitionZones,
    /// Blocks all links between two zones, in one direction.
    PartitionZonesOneWay,
    /// Blocks all links between one zone and the other zones.
    IsolateZone,
    /// Isolates a zone for so long that the outboxes exceed their size limit.
    LongIsolation,
    /// Blocks all links of one node.
    IsolateNode,
    /// Blocks the link between two nodes of a zone, in both directions.
    PartitionNodes,
    /// Blocks the link between two nodes of a zone, in one direction.
    PartitionNodesOneWay,
    /// Drops and duplicates many messages between two zones, or within one zone.
    LossyLinks,
    /// One node loses power.
    Crash,
    /// All nodes of a zone lose power.
    CrashZone,
    /// All nodes lose power.
    CrashAll,
    /// A node's wall clock jumps forward or backward.
    ClockJump,
    /// All clocks skip several hours of idle time.
    SkipHours,
    /// A disk becomes 10 to 60 times slower.
    SlowDisk,
    /// The next write to a disk stalls for 0.5 to 4 seconds.
    StallDisk,
    /// A disk fails a write. The node stops and is restarted.
    DiskError,
    /// One node loses its disk and restarts with an empty one. This happens once in a run, and
    /// never in a single-node zone.
    Wipe,
    /// All nodes of a zone lose their disks. This takes the place of [`FaultKind::Wipe`], and
    /// happens only if every write is stored in two zones.
    WipeZone,
    /// An operator requests a new replication policy for the keyspace. The
    /// [`operator_plan`](crate::operator_plan) module chooses the time.
    Alter,
    /// An operator cancels a change of the replication policy or the promotion of a mirror.
    CancelAlter,
    /// An operator promotes a read-only mirror to be the home zone. The
    /// [`operator_plan`](crate::operator_plan) module chooses the time.
    Promote,
    /// A disk is temporarily full. At most one disk per zone is full at a time.
    FillDisk,
    /// An operator adds, drains, moves or removes a node. The
    /// [`membership_plan`](crate::membership_plan) module chooses the change.
    ChangeMembers,
    /// One node loses its disk, and later runs on the original disk again for a while. This takes
    /// the place of [`FaultKind::Wipe`].
    StaleDisk,
    /// Several wall clocks are set to a wrong time and corrected again, one after the other.
    WrongClocks,
    /// Blocks the links between one node and the other zones, in one or both directions, for so
    /// long that other nodes start to relay its messages.
    PartialPartition,
}

impl FaultKind {
    /// All kinds, in the order in which reports list them.
    pub const ALL: [Self; 26] = [
        Self::PartitionZones,
        Self::PartitionZonesOneWay,
        Self::IsolateZone,
        Self::LongIsolation,
        Self::IsolateNode,
        Self::PartitionNodes,
        Self::PartitionNodesOneWay,
        Self::LossyLinks,
        Self::Crash,
        Self::CrashZone,
        Self::CrashAll,
        Self::ClockJump,
        Self::SkipHours,
        Self::SlowDisk,
        Self::StallDisk,
        Self::DiskError,
        Self::Wipe,
        Self::WipeZone,
        Self::Alter,
        Self::CancelAlter,
        Self::Promote,
        Self::FillDisk,
        Self::ChangeMembers,
        Self::StaleDisk,
        Self::WrongClocks,
        Self::PartialPartition,
    ];

    /// Returns the name of the kind in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::PartitionZones => "cut-zones",
            Self::PartitionZonesOneWay => "cut-zones-one-way",
            Self::IsolateZone => "isolate-zone",
            Self::LongIsolation => "long-block",
            Self::IsolateNode => "isolate-node",
            Self::PartitionNodes => "cut-nodes",
            Self::PartitionNodesOneWay => "cut-nodes-one-way",
            Self::LossyLinks => "disturb",
            Self::Crash => "crash",
            Self::CrashZone => "crash-zone",
            Self::CrashAll => "crash-all",
            Self::ClockJump => "clock-jump",
            Self::SkipHours => "hours-pass",
            Self::SlowDisk => "slow-disk",
            Self::StallDisk => "stall-disk",
            Self::DiskError => "disk-error",
            Self::Wipe => "wipe",
            Self::WipeZone => "wipe-zone",
            Self::Alter => "alter",
            Self::CancelAlter => "cancel-alter",
            Self::Promote => "promote",
            Self::FillDisk => "fill-disk",
            Self::ChangeMembers => "members",
            Self::StaleDisk => "old-disk",
            Self::WrongClocks => "wrong-clocks",
            Self::PartialPartition => "cut-off-node",
        }
    }

    /// Returns whether any scenario may select this kind of fault at random. The other kinds occur
    /// only in scenarios that enable them explicitly.
    pub fn is_always_eligible(self) -> bool {
        !matches!(
            self,
            Self::SkipHours
                | Self::WipeZone
                | Self::Alter
                | Self::CancelAlter
                | Self::Promote
                | Self::FillDisk
                | Self::ChangeMembers
                | Self::StaleDisk
                | Self::WrongClocks
                | Self::PartialPartition
        )
    }

    /// Returns whether this kind is meaningful in a cluster with the given topology.
    pub const fn applies_to(self, topology: Topology) -> bool {
        match self {
            Self::PartitionZones
            | Self::PartitionZonesOneWay
            | Self::IsolateZone
            | Self::LongIsolation
            | Self::WipeZone
            | Self::Promote => topology.zones > 1,
            Self::PartialPartition => topology.zones > 1 && topology.nodes_per_zone > 1,
            Self::IsolateNode
            | Self::PartitionNodes
            | Self::PartitionNodesOneWay
            | Self::Wipe
            | Self::StaleDisk => topology.nodes_per_zone > 1,
            Self::LossyLinks
            | Self::Crash
            | Self::CrashZone
            | Self::CrashAll
            | Self::ClockJump
            | Self::SkipHours
            | Self::SlowDisk
            | Self::StallDisk
            | Self::DiskError
            | Self::Alter
            | Self::CancelAlter
            | Self::ChangeMembers
            | Self::WrongClocks
            | Self::FillDisk => true,
        }
    }
}

/// A concrete fault, with its target nodes or links and its duration, for the simulation to apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultAction {
    /// Temporarily blocks directed links.
    Partition {
        /// The links, as pairs of sender and receiver.
        links: Vec<(usize, usize)>,
        /// The duration of the fault.
        for_ns: u64,
    },
    /// Temporarily makes directed links drop and duplicate messages.
    LossyLinks {
        /// The links, as pairs of sender and receiver.
        links: Vec<(usize, usize)>,
        /// The duration of the fault.
        for_ns: u64,
    },
    /// Temporarily cuts the power to nodes.
    Crash {
        /// The nodes, each with its downtime.
        nodes: Vec<(usize, u64)>,
    },
    /// Moves the wall clock of a node by a random amount.
    ClockJump {
        /// The index of the node.
        node: usize,
        /// The maximum size of the jump, in milliseconds.
        max_ms: u64,
    },
    /// Moves the wall clock of a node by an exact amount.
    ShiftClock {
        /// The index of the node.
        node: usize,
        /// The offset to add to the wall clock, in milliseconds.
        by_ms: i64,
    },
    /// Moves several wall clocks in sequence. Each clock is moved back before the next one is
    /// moved.
    WrongClocks {
        /// For each step, the node, the offset in milliseconds, and the duration.
        steps: Vec<(usize, i64, u64)>,
    },
    /// Suspends nodes. They later resume as if nothing had happened.
    Pause {
        /// The indexes of the nodes.
        nodes: Vec<usize>,
        /// The duration of the pause.
        for_ns: u64,
    },
    /// Temporarily adds latency to directed links.
    Delay {
        /// The links, as pairs of sender and receiver.
        links: Vec<(usize, usize)>,
        /// The added latency.
        by_ns: u64,
        /// The duration of the fault.
        for_ns: u64,
    },
    /// Skips several hours. Only a brief moment of each hour is simulated.
    SkipHours {
        /// The number of hours.
        hours: u32,
    },
    /// Temporarily slows down the disk of a node.
    SlowDisk {
        /// The index of the node.
        node: usize,
        /// The factor by which writes take longer.
        factor: u64,
        /// The duration of the fault.
        for_ns: u64,
    },
    /// Stalls the next synced write of a node.
    StallDisk {
        /// The index of the node.
        node: usize,
        /// The duration of the stall.
        for_ns: u64,
    },
    /// Temporarily leaves little or no free space on the disk of a node.
    FillDisk {
        /// The index of the node.
        node: usize,
        /// The condition of the node during the fault: low on space, or full.
        condition: NodeCondition,
        /// The duration of the fault.
        for_ns: u64,
    },
    /// Fails the next write of a node.
    FailWrite {
        /// The index of the node.
        node: usize,
    },
    /// Crashes the nodes of a zone and replaces their disks with empty ones.
    WipeZone {
        /// The nodes, each with its downtime.
        nodes: Vec<(usize, u64)>,
    },
    /// Crashes a node and replaces its disk with an empty one.
    Wipe {
        /// The index of the node.
        node: usize,
        /// The downtime of the node.
        down_ns: u64,
    },
    /// Replaces the disk of a node with an empty one, and later reinstalls the original, now stale,
    /// disk.
    StaleDisk {
        /// The index of the node.
        node: usize,
        /// How long the node runs on the replacement disk first.
        after_ns: u64,
        /// How long the node then runs on the stale disk.
        for_ns: u64,
    },
}
