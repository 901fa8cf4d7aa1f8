//! Exposes the alarms of commands that broke a state machine invariant, through the admin API and as a metric.

use std::io;

use roost_cluster::raft_node::RaftNode;
use roost_platform::process::series::Series;
use roost_raft::kv::Read;
use roost_state_machine::pb::admin::Alarm;
use roost_state_machine::pb::store::BrokenInvariant;
use roost_state_machine::state::engine::invariant;

pub(super) fn alarms(read: &dyn Read) -> io::Result<Vec<Alarm>> {
    Ok(invariant::alarms(read)?.into_iter().map(to_proto).collect())
}

fn to_proto((command, row): (String, BrokenInvariant)) -> Alarm {
    let mut message = format!("{command} in Raft log entry {} was rolled back: {}", row.first_index, row.invariant);
    if row.count > 1 {
        message.push_str(&format!(" ({} times, last in entry {})", row.count, row.last_index));
    }
    Alarm { kind: invariant::ALARM.to_owned(), node_id: 0, message, command }
}

pub fn invariant_series(raft: &dyn RaftNode) -> Vec<Series> {
    let Ok(alarms) = raft.view().and_then(|view| invariant::alarms(view.as_ref())) else { return Vec::new() };
    let help = "Commands that were rolled back because of a broken invariant, until their alarm is disarmed";
    vec![Series::gauge("broken_invariants", help, alarms.iter().fold(0.0, |sum, (_, row)| sum + row.count as f64))]
}
