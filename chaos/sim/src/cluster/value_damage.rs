//! Records whose value files have been damaged, so that the cluster knows which reports of damage are justified.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::SmallRng;

use crate::rng::RngStreams;

#[derive(Debug)]
pub(crate) struct ValueDamage {
    /// Chooses the damaged values.
    pub(crate) rng: SmallRng,
    /// The node whose files are damaged until they are restored.
    pub(crate) current: Option<usize>,
    /// The machines that have been damaged permanently, each with whether it still has that disk.
    pub(crate) permanent: BTreeMap<usize, bool>,
    /// The nodes whose files have been damaged at any time in the run.
    pub(crate) affected: BTreeSet<usize>,
}

impl ValueDamage {
    pub(super) fn new(streams: RngStreams) -> Self {
        Self {
            rng: streams.stream("corruption", 0),
            current: None,
            permanent: BTreeMap::new(),
            affected: BTreeSet::new(),
        }
    }

    pub(crate) fn is_permanent(&self, node: usize) -> bool {
        self.permanent.get(&node) == Some(&true)
    }
}
