//! Runs the scripted faults of an experiment at their scheduled times.

use meridian_core::ids::ShardId;

use crate::cluster::Cluster;
use crate::cluster::client_events::ClientEvent;
use crate::cluster::client_events::Signal;
use crate::cluster::event::Event;
use crate::fault_script::ScriptedFault;
use crate::node::node_index;
use crate::operator_plan::OperatorAction;
use crate::violation::CheckerResult;
use crate::workloads::port::Port;
use crate::workloads::workload::Workload;

pub(in crate::workloads) struct ScriptedFaults;

impl Workload for ScriptedFaults {
    fn start(&mut self, port: &mut Port<'_>) {
        for (index, (at_ns, _)) in port.cluster.scenario.script.clone().into_iter().enumerate() {
            port.wake_after(at_ns, index);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, index: usize) -> CheckerResult {
        let Some((_, entry)) = port.cluster.scenario.script.get(index).cloned() else {
            return Ok(());
        };
        port.cluster.note(format_args!("stroke {entry:?}"));
        match entry {
            ScriptedFault::Fault(fault) => port.cluster.apply_fault(fault),
            ScriptedFault::OnLeader(fault, for_ns) => {
                let leader = first_shard_leader(port.cluster).unwrap_or_default();
                port.cluster.apply_fault(fault(leader, for_ns));
            }
            ScriptedFault::Request(_) => {
                let signal = Signal::Operate(OperatorAction::Scripted(index));
                port.cluster
                    .queue
                    .after(0, Event::Client(ClientEvent::Signal(signal)));
            }
        }
        Ok(())
    }
}

/// Returns the leader of the first shard, according to the first node that knows of one.
fn first_shard_leader(cluster: &Cluster) -> Option<usize> {
    let serving = cluster.observer.lineage().serving();
    let mut leaders = cluster
        .nodes
        .iter()
        .filter_map(|node| node.leader_of(serving, ShardId(0)));
    leaders.next().map(node_index)
}
