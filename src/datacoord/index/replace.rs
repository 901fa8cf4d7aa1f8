//! A CreateIndex with the parameter `replace` replaces the field's index. This module reads that parameter, and refuses
//! a replacement that the collection's query nodes could not finish.

use std::collections::BTreeMap;

use roost_cluster::call_error::CallError;
use roost_state_machine::error::{Rejection, trim_for_error};
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::store::{self, WorkerRole};
use roost_state_machine::state::catalog::param_key::{INDEX_TYPE, METRIC_TYPE};
use roost_state_machine::state::cluster::worker::is_milvus3;
use roost_state_machine::state::data::task::has_no_files;
use roost_state_machine::state::{CreateIndex, View, parse_bool};

use super::params::{PARAMS, flatten};

/// The reserved parameter of CreateIndex.
pub(crate) const REPLACE: &str = "replace";

/// Removes the reserved parameter, which SDKs may nest under `params`, and returns its value.
pub(super) fn take_flag(pairs: &mut Vec<KeyValuePair>) -> Result<bool, Rejection> {
    let mut value = pairs.extract_if(.., |pair| pair.key == REPLACE).last().map(|pair| pair.value);
    for pair in pairs.iter_mut().filter(|pair| pair.key == PARAMS) {
        // Malformed JSON gets Milvus' error later.
        let Ok(mut inner) = serde_json::from_str::<serde_json::Map<_, _>>(&pair.value) else { continue };
        let Some(flag) = inner.remove(REPLACE) else { continue };
        value = Some(flag.as_str().map_or_else(|| flag.to_string(), str::to_owned));
        pair.value = serde_json::Value::Object(inner).to_string();
    }
    let Some(value) = value else { return Ok(false) };
    let invalid = || format!("invalid {REPLACE} value: {}, expected: true, false", trim_for_error(&value));
    parse_bool(&value).ok_or_else(|| Rejection::invalid(invalid()))
}

/// Gives a request without a metric type that of the field's index.
pub(super) fn inherit_metric(
    indexes: &[store::Index],
    field_id: i64,
    pairs: &mut Vec<KeyValuePair>,
) -> Result<(), Rejection> {
    let metric = indexes.iter().find(|index| index.field_id == field_id).and_then(|old| old.param(METRIC_TYPE));
    if let Some(metric) = metric
        && !flatten(pairs)?.contains_key(METRIC_TYPE)
    {
        pairs.push(KeyValuePair { key: METRIC_TYPE.to_owned(), value: metric.to_owned() });
    }
    Ok(())
}

/// Checks that each replica can switch to a new vector index. Milvus 2.6 cannot change that of a loaded segment, and
/// 3.0 cannot remove it. The segment then has to move to another query node.
pub(super) fn check_query_nodes(view: &View<'_>, new: &CreateIndex) -> Result<(), CallError> {
    let id = new.collection_id;
    let params: BTreeMap<&str, &str> = new.index_params.iter().map(|(key, value)| (&**key, &**value)).collect();
    let is_repeated = view.indexes_with_successors(id)?.iter().any(|index| {
        let old = index.index_params.iter().map(|param| (&*param.key, &*param.value));
        index.field_id == new.field_id && old.eq(params.clone())
    });
    if is_repeated || !view.is_on_query_nodes(id)? {
        return Ok(());
    }
    let index_type = params.get(INDEX_TYPE).copied().unwrap_or_default();
    for (replica, nodes) in replica_workers(view, id)? {
        let [node] = nodes.as_slice() else { continue };
        let obstacle = if !is_milvus3(&node.version) {
            "Milvus 2.6 cannot change the vector index of a loaded segment".to_owned()
        } else if has_no_files(index_type) {
            format!("a query node cannot change the vector index of a loaded segment to {index_type}")
        } else {
            continue;
        };
        let detail = format!(
            "{obstacle}, and replica {replica} has no second query node to which segments could move: \
             add one, or release the collection first"
        );
        return Err(Rejection::invalid(detail).into());
    }
    Ok(())
}

/// Returns the query nodes that may hold the sealed segments of each replica.
fn replica_workers(view: &View<'_>, collection_id: i64) -> Result<Vec<(i64, Vec<store::Worker>)>, CallError> {
    let groups = view.resource_groups()?;
    let serving = view.serving(collection_id)?;
    let mut workers = view.workers()?;
    workers.retain(|node| node.role() == WorkerRole::QueryNode && !node.is_embedded() && !node.draining);
    let members = |replica: store::Replica| {
        // Only several replicas record how they have divided their groups.
        let own = serving.replicas.iter().find(|served| served.id == replica.id).map(|served| &served.nodes);
        let group = groups.get(&replica.resource_group).map(|group| &group.nodes);
        let ids = own.filter(|ids| !ids.is_empty()).or(group);
        (replica.id, workers.iter().filter(|node| ids.is_some_and(|ids| ids.contains(&node.id))).cloned().collect())
    };
    Ok(view.load(collection_id)?.unwrap_or_default().replicas.into_iter().map(members).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(pairs: &[(&str, &str)]) -> Result<(bool, Vec<String>), Rejection> {
        let pair = |(key, value): &(&str, &str)| KeyValuePair { key: key.to_string(), value: value.to_string() };
        let mut pairs = pairs.iter().map(pair).collect();
        let flag = take_flag(&mut pairs)?;
        Ok((flag, pairs.into_iter().map(|pair| format!("{}={}", pair.key, pair.value)).collect()))
    }

    #[test]
    fn the_flag_is_taken_from_either_place() {
        assert_eq!(take(&[("replace", "True"), ("M", "8")]).unwrap(), (true, vec!["M=8".to_owned()]));
        let nested = take(&[("params", r#"{"M": 8, "replace": true}"#)]).unwrap();
        assert_eq!(nested, (true, vec![r#"params={"M":8}"#.to_owned()]));
        assert_eq!(take(&[("replace", "false")]).unwrap(), (false, Vec::new()));
        assert!(take(&[("replace", "yes")]).is_err());
    }

    #[test]
    fn other_requests_keep_their_text() {
        for value in [r#"{"M":  8}"#, "{"] {
            assert_eq!(take(&[("params", value)]).unwrap(), (false, vec![format!("params={value}")]));
        }
    }
}
