//! Judges whether Kafka or Pulsar still has the WAL since a backup. Milvus trims neither, so the broker's retention
//! decides, which Roost cannot read. A reader whose position has expired silently continues at the oldest message.

use std::io;

use roost_milvus::nodes::wal_kind::kinds_in_use;
use roost_raft::kv::Read;
use roost_state_machine::state::cluster::worker;
use roost_state_machine::state::streaming::quarantine::BROKER_RETENTION;

const ASSUMED_RETENTION_HOURS: u64 = BROKER_RETENTION.as_secs() / 3600;
const HOUR_MS: u64 = 3_600_000;

/// Describes the possible loss. The text has no age, because an operator accepts it by repeating it.
pub(super) fn possible_loss(read: &dyn Read, backup_age_ms: u64) -> io::Result<Option<String>> {
    let is_old = backup_age_ms > ASSUMED_RETENTION_HOURS * HOUR_MS;
    let Some(root) = worker::root(read)?.filter(|_| is_old) else { return Ok(None) };
    let broker = kinds_in_use(read, &root)?.into_keys().find(|kind| matches!(kind.as_str(), "kafka" | "pulsar"));
    Ok(broker.map(|kind| {
        format!(
            "the backup is over {ASSUMED_RETENTION_HOURS} hours old, and Roost cannot see whether {kind} has kept the \
             WAL since; if it has, all of it is replayed"
        )
    }))
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use roost_raft::kv::Txn;
    use roost_state_machine::pb::common::{MessageId, WalName};
    use roost_state_machine::pb::etcd::api::PutRequest;
    use roost_state_machine::pb::store::PChannel;
    use roost_state_machine::state::cluster::worker::SetWorkerPrefix;
    use roost_state_machine::state::engine::tables::PCHANNEL_ROWS;
    use roost_state_machine::state::keyspace::KeyspaceCommand;
    use roost_state_machine::state::keyspace::PutKey;
    use roost_state_machine::state::streaming::pchannel::RecoveryCheckpoint;
    use roost_state_machine::state::testing::World;
    use roost_state_machine::state::{Command, WorkerCommand};

    use super::*;

    fn loss(kind: WalName, age_hours: u64) -> Option<String> {
        let mut world = World::default();
        world.run(Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".into() })));
        let message_id = Some(MessageId { wal_name: kind.into(), ..MessageId::default() });
        let value = RecoveryCheckpoint { message_id, time_tick: 1 }.encode_to_vec();
        let key = b"by-dev/meta/streamingnode-meta/wal/a/consume-checkpoint".to_vec();
        let put = PutRequest { key, value, ..PutRequest::default() };
        world.run(Command::Keyspace(KeyspaceCommand::Put(PutKey { request: put.encode_to_vec() })));
        let mut txn = Txn::new(&world.tables);
        PCHANNEL_ROWS.put(&mut txn, &"a".to_owned(), &PChannel { name: "a".into(), ..PChannel::default() });
        possible_loss(&txn, age_hours * HOUR_MS).unwrap()
    }

    #[test]
    fn only_an_old_backup_on_a_broker_needs_consent() {
        for kind in [WalName::Kafka, WalName::Pulsar] {
            assert_eq!(loss(kind, 72), None);
            assert!(loss(kind, 73).is_some());
            assert_eq!(loss(kind, 73), loss(kind, 74), "the operator must be able to repeat the text");
        }
        assert_eq!(loss(WalName::WoodPecker, 73), None);
    }
}
