//! Checks the loaded collections, by the results of their last plans.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::pb::serving::Load;
use roost_querycoord::CollectionHealth;

use super::Monitor;
use super::finding::{Checked, CollectionFault, Finding, Outcome, State, overall};

/// So many collections are named for each fault.
const EXAMPLES: usize = 3;
/// New segments are usually searched within seconds.
const LAG_MAX: Duration = Duration::from_secs(60);

type Known = BTreeMap<i64, CollectionHealth>;

/// Which collections get a check of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listed {
    All,
    NotHealthy,
    /// A few of each fault. The rows of the others are not read.
    Examples,
}

impl Monitor {
    /// Returns the check of QueryCoord, and those of the listed collections.
    pub(super) async fn collections(&self, call: &Call, listed: Listed) -> Result<(Checked, Vec<Checked>), CallError> {
        let began = Instant::now();
        let (mut known, is_complete) = self.querycoord.served().await?;
        let examples = by_fault(&known).into_values().flat_map(|ids| ids.into_iter().take(EXAMPLES));
        let only = (listed == Listed::Examples).then(|| examples.collect());
        let loads = self.querycoord.loads(call, only).await?;
        let loads: BTreeMap<i64, Load> = loads.into_iter().map(|load| (load.collection_id, load)).collect();
        // A collection may have been released since its last plan.
        known.retain(|id, _| listed == Listed::Examples || loads.contains_key(id));
        let is_listed = |health: &&CollectionHealth| listed == Listed::All || fault(health).is_some();
        let check = |(id, load): (&i64, &Load)| Some(of_collection(load, known.get(id).filter(is_listed)?));
        let checks = loads.iter().filter_map(check).collect();
        let outcome = if is_complete {
            let (state, message) = overall(known.values().map(state), "loaded collections");
            Outcome::new(state, message, findings(&known, &loads))
        } else {
            let message = "the new leader has not checked all collections yet".to_owned();
            Outcome::new(State::Degraded, message, [Finding::Unchecked])
        };
        Ok((outcome.of("coordinator", "querycoord", began.elapsed()), checks))
    }
}

fn fault(health: &CollectionHealth) -> Option<CollectionFault> {
    match health.answering {
        _ if !health.is_loaded => Some(CollectionFault::Loading),
        0 => Some(CollectionFault::Unserved),
        _ if health.lag > LAG_MAX => Some(CollectionFault::Stale),
        all if all == health.replicas && health.failure.is_none() => None,
        _ => Some(CollectionFault::Weakened),
    }
}

fn state(health: &CollectionHealth) -> State {
    match fault(health) {
        None => State::Healthy,
        Some(CollectionFault::Unserved) => State::Unhealthy,
        Some(CollectionFault::Stale | CollectionFault::Weakened | CollectionFault::Loading) => State::Degraded,
    }
}

fn by_fault(known: &Known) -> BTreeMap<CollectionFault, Vec<i64>> {
    let mut found = BTreeMap::<_, Vec<i64>>::new();
    for (id, fault) in known.iter().filter_map(|(id, health)| Some((*id, fault(health)?))) {
        found.entry(fault).or_default().push(id);
    }
    found
}

fn findings(known: &Known, loads: &BTreeMap<i64, Load>) -> Vec<Finding> {
    let example = |id: &i64| {
        let (load, health) = (loads.get(id)?.clone(), known.get(id)?);
        let error = health.failure.clone().unwrap_or_else(|| load.error.clone());
        let error = with_lag(health, error);
        Some(Load { answering: u32::try_from(health.answering).ok(), error, ..load })
    };
    let finding = |(fault, ids): (CollectionFault, Vec<i64>)| {
        let examples = ids.iter().take(EXAMPLES).filter_map(example).collect();
        Finding::Collections { fault, count: ids.len(), examples }
    };
    by_fault(known).into_iter().map(finding).collect()
}

/// Puts the age of what searches miss before an error, which may be empty.
fn with_lag(health: &CollectionHealth, error: String) -> String {
    if fault(health) != Some(CollectionFault::Stale) {
        return error;
    }
    let separator = if error.is_empty() { "" } else { "; " };
    format!("the searched segments have been outdated for {} s{separator}{error}", health.lag.as_secs())
}

fn of_collection(load: &Load, health: &CollectionHealth) -> Checked {
    let CollectionHealth { replicas, answering, failure, .. } = health;
    let why = with_lag(health, failure.clone().unwrap_or_default());
    let why = if why.is_empty() { why } else { format!("; {why}") };
    let message = match health.is_loaded {
        true => format!("{answering} of {replicas} replicas answer{why}"),
        false => format!("it is being loaded, {}%{why}", load.percent),
    };
    let name = format!("{}.{}", load.database, load.collection);
    let mut checked = Outcome::new(state(health), message, []).of("collection", &name, health.took);
    if health.time_ms != 0 {
        checked.check.time_ms = health.time_ms;
    }
    checked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_that_miss_segments_for_long_are_a_fault_with_their_age() {
        let health = |seconds| CollectionHealth {
            is_loaded: true,
            replicas: 1,
            answering: 1,
            lag: Duration::from_secs(seconds),
            ..CollectionHealth::default()
        };
        let known = Known::from([(1, health(5)), (2, health(75))]);
        let loads = BTreeMap::from([(1, Load::default()), (2, Load::default())]);
        let [Finding::Collections { fault: CollectionFault::Stale, count: 1, examples }] =
            &findings(&known, &loads)[..]
        else {
            panic!("one collection is stale");
        };
        assert_eq!(examples[0].error, "the searched segments have been outdated for 75 s");
    }
}
