//! Builds the `ListCalls` response: summarizes one node's calls, and merges the summaries of all nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use roost_state_machine::pb::calls::{self as pb, ListCallsRequest, ListCallsResponse};

use super::history::{CallKey, STEP_MS};
use super::recorder::CallRecorder;
use super::slow::SLOW_CALLS_MAX;
use super::stats::CallStats;
use super::user_name::UserName;

/// The calls of one method, user or database.
#[derive(Clone)]
struct Group {
    stats: CallStats,
    series: Vec<u64>,
}

impl Group {
    fn new(steps: usize) -> Self {
        Group { stats: CallStats::default(), series: vec![0; steps] }
    }

    fn add(&mut self, step: usize, stats: &CallStats, calls: u64) {
        self.stats.add(stats);
        self.series[step] += calls;
    }

    fn into_proto(self, name: &str, service: &str, convert: fn(&CallStats) -> pb::Tally) -> pb::Group {
        let stats = Some(convert(&self.stats));
        pb::Group { name: name.to_owned(), service: service.to_owned(), tally: stats, series: self.series }
    }
}

fn step_count(request: &ListCallsRequest) -> usize {
    (u64::from(request.minutes) * 60_000 / STEP_MS) as usize
}

/// Summarizes this node's calls. `request.minutes` must be valid and `request.end_ms` must be set.
pub(super) fn local(recorder: &CallRecorder, node: u64, request: &ListCallsRequest) -> ListCallsResponse {
    let catalog = &recorder.ctx.catalog.methods;
    let method_matches: Vec<bool> =
        catalog.iter().map(|method| request.method.as_ref().is_none_or(|name| method.matches_name(name))).collect();
    let user = request.user.as_deref().map(UserName::new);
    let filter = |key: &CallKey| {
        method_matches[key.method]
            && (request.all || !key.is_housekeeping)
            && user.is_none_or(|user| user == key.user)
            && (request.database.is_none() || request.database.as_deref() == key.database.as_deref())
    };
    let count = step_count(request);
    let first = (request.end_ms / STEP_MS).saturating_sub(count as u64);
    let mut steps = vec![CallStats::default(); count];
    let mut methods = BTreeMap::new();
    let mut users = BTreeMap::new();
    let mut databases = BTreeMap::new();
    for (step, entries) in recorder.history().steps.range(first..) {
        // This node's clock may be ahead.
        let step = (step - first).min(count as u64 - 1) as usize;
        for (key, stats) in entries.iter().filter(|(key, _)| filter(key)) {
            let calls = stats.calls();
            steps[step].add(stats);
            methods.entry(key.method).or_insert_with(|| Group::new(count)).add(step, stats, calls);
            users.entry(key.user).or_insert_with(|| Group::new(count)).add(step, stats, calls);
            if let Some(database) = key.database.clone() {
                databases.entry(database).or_insert_with(|| Group::new(count)).add(step, stats, calls);
            }
        }
    }
    let mut slow = recorder.ctx.slow.calls(filter);
    slow.retain(|call| call.time_ms / STEP_MS >= first);
    for call in &mut slow {
        call.node = node;
    }
    let to_group =
        |(i, group): (usize, Group)| group.into_proto(&catalog[i].name, &catalog[i].service, CallStats::to_proto);
    ListCallsResponse {
        step_ms: STEP_MS,
        end_ms: request.end_ms,
        nodes: vec![node],
        missing: Vec::new(),
        in_flight: recorder.in_flight(filter),
        steps: steps.iter().map(|step| pb::Tally { last_error: String::new(), ..step.to_proto() }).collect(),
        methods: methods.into_iter().map(to_group).collect(),
        users: users
            .into_iter()
            .map(|(user, group)| group.into_proto(user.as_str(), "", CallStats::to_proto))
            .collect(),
        slow,
        databases: databases
            .into_iter()
            .map(|(name, group)| group.into_proto(&name, "", CallStats::to_proto))
            .collect(),
    }
}

pub(super) fn merge(request: &ListCallsRequest, parts: Vec<ListCallsResponse>) -> ListCallsResponse {
    let count = step_count(request);
    let mut total = ListCallsResponse { step_ms: STEP_MS, end_ms: request.end_ms, ..ListCallsResponse::default() };
    let mut steps = vec![CallStats::default(); count];
    let mut methods = Vec::new();
    let mut users = Vec::new();
    let mut databases = Vec::new();
    for part in parts {
        total.nodes.extend(part.nodes);
        total.in_flight = total.in_flight.saturating_add(part.in_flight);
        total.slow.extend(part.slow);
        for (sum, step) in steps.iter_mut().zip(part.steps) {
            sum.add(&step.into());
        }
        methods.extend(part.methods);
        users.extend(part.users);
        databases.extend(part.databases);
    }
    total.nodes.sort_unstable();
    total.slow.sort_by_key(|call| Reverse(call.time_ms));
    total.slow.truncate(SLOW_CALLS_MAX);
    total.steps = steps.iter().map(CallStats::to_report).collect();
    total.databases = merge_groups(databases, count);
    ListCallsResponse { methods: merge_groups(methods, count), users: merge_groups(users, count), ..total }
}

/// Joins the groups with equal names, and puts the busiest first.
fn merge_groups(groups: Vec<pb::Group>, steps: usize) -> Vec<pb::Group> {
    let mut by_name = BTreeMap::new();
    for pb::Group { name, service, tally: stats, series } in groups {
        let group = by_name.entry((name, service)).or_insert_with(|| Group::new(steps));
        group.stats.add(&stats.unwrap_or_default().into());
        for (sum, calls) in group.series.iter_mut().zip(series) {
            *sum = sum.saturating_add(calls);
        }
    }
    let mut groups = Vec::from_iter(by_name);
    groups.sort_by_key(|(_, group)| Reverse(group.stats.calls()));
    groups.into_iter().map(|((name, service), group)| group.into_proto(&name, &service, CallStats::to_report)).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use roost_config::Config;

    use super::super::{CallMethod, RecordedResult};
    use super::*;

    const PUT: usize = 0;
    const STATUS: usize = 1;

    /// Each call is a method, a user, its step from `now_ms`, and its microseconds.
    fn node(now_ms: u64, calls: &[(usize, &str, i64, u32)]) -> Arc<CallRecorder> {
        let catalog = ["/a.KV/Put", "/a.KV/Status"].map(|path| CallMethod::grpc(path, false, false));
        let recorder = CallRecorder::new(catalog.into(), &Config::default());
        for (method, user, step, us) in calls {
            let database = (*user == "ann").then(|| "shop".into());
            let user = UserName::new(user);
            let key = CallKey { method: *method, is_housekeeping: *method == STATUS, user, database };
            let mut history = recorder.history();
            let step = history.steps.entry((now_ms / STEP_MS).saturating_add_signed(*step)).or_default();
            step.entry(key).or_default().record(&RecordedResult::OK, Some(*us));
        }
        recorder
    }

    #[test]
    fn the_parts_of_the_nodes_add_up_under_each_filter() {
        let now_ms = super::super::now_ms();
        let nodes = [
            node(now_ms, &[(PUT, "ann", -12, 10), (PUT, "ann", -11, 1000), (STATUS, "bob", 0, 10)]),
            node(now_ms, &[(PUT, "ann", 0, 1000), (PUT, "bob", 1, 64_000)]),
        ];
        let list = |request: ListCallsRequest| {
            let request = ListCallsRequest { minutes: 1, end_ms: (now_ms / STEP_MS + 1) * STEP_MS, ..request };
            merge(&request, nodes.iter().zip([7, 3]).map(|(node, id)| local(node, id, &request)).collect())
        };
        let names = |groups: &[pb::Group]| {
            let texts = groups.iter().map(|group| format!("{}={}", group.name, group.tally.as_ref().unwrap().ok));
            texts.collect::<Vec<_>>().join(" ")
        };
        let usual = list(ListCallsRequest::default());
        assert_eq!((names(&usual.methods), names(&usual.users)), ("Put=3".into(), "ann=2 bob=1".into()));
        assert_eq!(usual.methods[0].series, [1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2]);
        assert_eq!((usual.nodes, usual.steps[1].p50_ms, usual.steps[11].ok), (vec![3, 7], None, 2));
        let put = usual.methods[0].tally.as_ref().unwrap();
        assert!((1.0..1.25).contains(&put.p50_ms.unwrap()) && (64.0..80.0).contains(&put.p99_ms.unwrap()), "{put:?}");
        assert_eq!(names(&usual.databases), "shop=2");
        assert_eq!(
            names(&list(ListCallsRequest { database: Some("shop".into()), ..Default::default() }).users),
            "ann=2"
        );
        let total = ListCallsRequest { all: true, ..ListCallsRequest::default() };
        assert_eq!(
            names(&list(ListCallsRequest { user: Some("bob".into()), ..total.clone() }).methods),
            "Put=1 Status=1"
        );
        for method in ["status", "a.KV/Status"] {
            assert_eq!(names(&list(ListCallsRequest { method: Some(method.into()), ..total.clone() }).users), "bob=1");
        }
    }
}
