//! Builds the CreateTask request of a task: the payload of its kind, and the properties that the node expects with it.

use prost::Message;
use roost_state_machine::pb::store::{self, TaskKind};

use super::input::TaskInput;
use super::{build, compact, sort, statistics};
use crate::data_nodes::node::TaskRequest;

pub(super) fn for_task(input: &TaskInput, task: &store::Task, slots: i64, cluster: &str) -> TaskRequest {
    let storage = &input.config.object_storage;
    let rows = input.segment.rows.to_string();
    let attempt = task.attempt.to_string();
    let mut properties = vec![("task_slot", slots.to_string())];
    if input.node_is_v3 {
        properties.push(("collection_id", task.collection_id.to_string()));
    }
    let payload = match task.kind() {
        TaskKind::Sort => sort::plan(input, task, slots, storage).encode_to_vec(),
        TaskKind::L0Compaction | TaskKind::Merge | TaskKind::Cluster => {
            compact::plan(input, task, slots, storage).encode_to_vec()
        }
        TaskKind::Index => {
            properties.extend([("num_row", rows), ("task_version", attempt)]);
            build::request(input, task, slots, cluster, storage).encode_to_vec()
        }
        TaskKind::Text | TaskKind::Json | TaskKind::Unspecified => {
            let request = statistics::request(input, task, slots, cluster, storage);
            let sub_type = request.sub_job_type().as_str_name().to_owned();
            properties.extend([("num_row", rows), ("task_version", attempt), ("task_sub_type", sub_type)]);
            request.encode_to_vec()
        }
    };
    TaskRequest { payload, properties }
}
