//! Health checks of loaded collections, based on the results of QueryCoord's last planning pass.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_querycoord::CollectionHealth;
use roost_state_machine::pb::serving::Load;
use roost_state_machine::state::catalog::name::QualifiedName;

use super::Monitor;
use super::finding::{CheckOutcome, CheckResult, CollectionFault, Finding, HealthState, summarize};

/// Maximum number of collections reported by name for each fault.
const EXAMPLES_MAX: usize = 3;
/// A longer lag is a fault, since new segments normally become searchable within seconds.
const LAG_MAX: Duration = Duration::from_secs(60);

type HealthByCollection = BTreeMap<i64, CollectionHealth>;

/// Which collections are reported individually.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CollectionFilter {
    All,
    NotHealthy,
    /// A few examples of each fault, which avoids reading the other collections' rows.
    Examples,
}

impl Monitor {
    /// Returns the overall QueryCoord result, and one result for each collection that `filter` selects.
    pub(super) async fn check_collections(
        &self,
        call: &Call,
        filter: CollectionFilter,
    ) -> Result<(CheckResult, Vec<CheckResult>), CallError> {
        let started = Instant::now();
        let (mut statuses, is_complete) = self.querycoord.collection_health().await?;
        let examples = group_by_fault(&statuses).into_values().flat_map(|ids| ids.into_iter().take(EXAMPLES_MAX));
        let selected = (filter == CollectionFilter::Examples).then(|| examples.collect());
        let loads = self.querycoord.loads(call, selected).await?;
        let loads: BTreeMap<i64, Load> = loads.into_iter().map(|load| (load.collection_id, load)).collect();
        // A collection may have been released since QueryCoord's last planning pass.
        statuses.retain(|id, _| filter == CollectionFilter::Examples || loads.contains_key(id));
        let is_listed = |health: &&CollectionHealth| filter == CollectionFilter::All || fault(health).is_some();
        let check = |(id, load): (&i64, &Load)| Some(check_collection(load, statuses.get(id).filter(is_listed)?));
        let checks = loads.iter().filter_map(check).collect();
        let outcome = if is_complete {
            let (state, message) = summarize(statuses.values().map(state), "loaded collections");
            CheckOutcome::new(state, message, findings(&statuses, &loads))
        } else {
            let message = "the new leader has not checked all collections yet".to_owned();
            CheckOutcome::new(HealthState::Degraded, message, [Finding::Unchecked])
        };
        Ok((outcome.into_result("coordinator", "querycoord", started.elapsed()), checks))
    }
}

fn fault(health: &CollectionHealth) -> Option<CollectionFault> {
    match health.serving_replicas {
        _ if !health.is_loaded => Some(CollectionFault::Loading),
        0 => Some(CollectionFault::Unserved),
        _ if health.lag > LAG_MAX => Some(CollectionFault::Stale),
        serving if serving == health.replicas && health.failure.is_none() => None,
        _ => Some(CollectionFault::Degraded),
    }
}

fn state(health: &CollectionHealth) -> HealthState {
    match fault(health) {
        None => HealthState::Healthy,
        Some(CollectionFault::Unserved) => HealthState::Unhealthy,
        Some(CollectionFault::Stale | CollectionFault::Degraded | CollectionFault::Loading) => HealthState::Degraded,
    }
}

fn group_by_fault(statuses: &HealthByCollection) -> BTreeMap<CollectionFault, Vec<i64>> {
    let mut groups = BTreeMap::<_, Vec<i64>>::new();
    for (id, fault) in statuses.iter().filter_map(|(id, health)| Some((*id, fault(health)?))) {
        groups.entry(fault).or_default().push(id);
    }
    groups
}

fn findings(statuses: &HealthByCollection, loads: &BTreeMap<i64, Load>) -> Vec<Finding> {
    let example = |id: &i64| {
        let load = loads.get(id)?.clone();
        let health = statuses.get(id)?;
        let error = health.failure.clone().unwrap_or_else(|| load.error.clone());
        let error = with_lag(health, error);
        Some(Load { answering: u32::try_from(health.serving_replicas).ok(), error, ..load })
    };
    let finding = |(fault, ids): (CollectionFault, Vec<i64>)| {
        let examples = ids.iter().take(EXAMPLES_MAX).filter_map(example).collect();
        Finding::Collections { fault, count: ids.len(), examples }
    };
    group_by_fault(statuses).into_iter().map(finding).collect()
}

/// Prefixes `error`, which may be empty, with the lag if the collection is stale.
fn with_lag(health: &CollectionHealth, error: String) -> String {
    if fault(health) != Some(CollectionFault::Stale) {
        return error;
    }
    let separator = if error.is_empty() { "" } else { "; " };
    format!("the searched segments have been outdated for {} s{separator}{error}", health.lag.as_secs())
}

fn check_collection(load: &Load, health: &CollectionHealth) -> CheckResult {
    let CollectionHealth { replicas, serving_replicas: answering, failure, .. } = health;
    let reason = with_lag(health, failure.clone().unwrap_or_default());
    let reason = if reason.is_empty() { reason } else { format!("; {reason}") };
    let message = if health.is_loaded {
        format!("{answering} of {replicas} replicas answer{reason}")
    } else {
        format!("it is being loaded, {}%{reason}", load.percent)
    };
    let name = QualifiedName::new(&load.database, &load.collection).to_string();
    let mut result = CheckOutcome::new(state(health), message, []).into_result("collection", &name, health.duration);
    if health.time_ms != 0 {
        result.check.time_ms = health.time_ms;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_that_miss_segments_for_long_are_a_fault_with_their_age() {
        let health = |seconds| CollectionHealth {
            is_loaded: true,
            replicas: 1,
            serving_replicas: 1,
            lag: Duration::from_secs(seconds),
            ..CollectionHealth::default()
        };
        let statuses = HealthByCollection::from([(1, health(5)), (2, health(75))]);
        let loads = BTreeMap::from([(1, Load::default()), (2, Load::default())]);
        let [Finding::Collections { fault: CollectionFault::Stale, count: 1, examples }] =
            &findings(&statuses, &loads)[..]
        else {
            panic!("one collection is stale");
        };
        assert_eq!(examples[0].error, "the searched segments have been outdated for 75 s");
    }
}
