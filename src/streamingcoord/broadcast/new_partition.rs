//! Keeps a new partition from the WALs while searches would skip it without an error. Proxies see it only once the WALs
//! have it, so it takes no rows until then.
//!
//! The wait is short, or ends when the delegators that lack the partition are no longer published.

use std::io;

use roost_state_machine::pb::messages::MessageType;
use roost_state_machine::pb::store::{BroadcastTask, Serving};
use roost_state_machine::state::View;

pub(super) fn awaits_delegators(view: &View<'_>, task: &BroadcastTask) -> io::Result<bool> {
    if task.begun || task.kind() != MessageType::CreatePartition {
        return Ok(false);
    }
    let (Some(load), Some(partition)) = (view.load(task.subject_id)?, view.broadcasts().partition_id(task)?) else {
        return Ok(false);
    };
    let is_wanted = load.includes(partition) && view.has_partition(task.subject_id, partition)?;
    Ok(is_wanted && is_searched_without(&view.serving(task.subject_id)?, partition))
}

fn is_searched_without(serving: &Serving, partition: i64) -> bool {
    let delegators = || serving.replicas.iter().flat_map(|replica| &replica.delegators);
    let is_served = |channel: &String| delegators().any(|it| it.serviceable && it.channel == *channel);
    serving.target_version != 0
        && serving.partitions.binary_search(&partition).is_err()
        && serving.channels.iter().all(is_served)
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::store::{Delegator, ServingReplica};

    use super::*;

    /// It has the partition 1, the channels `a` and `b`, and delegators for these.
    fn serving(served: &[&str]) -> Serving {
        let delegator = |channel: &&str| Delegator { channel: (*channel).to_owned(), node: 7, serviceable: true };
        let replica = ServingReplica { delegators: served.iter().map(delegator).collect(), ..Default::default() };
        let channels = vec!["a".to_owned(), "b".to_owned()];
        Serving { target_version: 1, partitions: vec![1], channels, replicas: vec![replica], ..Default::default() }
    }

    #[test]
    fn a_partition_waits_only_while_searches_succeed_without_it() {
        assert!(is_searched_without(&serving(&["a", "b"]), 2));
        assert!(!is_searched_without(&serving(&["a", "b"]), 1));
        assert!(!is_searched_without(&serving(&["a"]), 2));
        assert!(!is_searched_without(&Serving::default(), 2));
    }
}
