//! The answer to `ListCalls`: the part of one node, and the sum of all parts.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use roost_core::pb::calls::{self as pb, ListCallsRequest, ListCallsResponse};

use super::history::{Key, STEP_MS};
use super::recorder::Recorder;
use super::slow::KEPT_MAX;
use super::tally::Tally;
use super::user_name::UserName;

/// The calls of one method or one user.
#[derive(Clone)]
struct Group {
    tally: Tally,
    series: Vec<u64>,
}

impl Group {
    fn new(steps: usize) -> Self {
        Group { tally: Tally::default(), series: vec![0; steps] }
    }

    fn add(&mut self, step: usize, tally: &Tally, calls: u64) {
        self.tally.add(tally);
        self.series[step] += calls;
    }

    fn named(self, name: &str, service: &str, form: fn(&Tally) -> pb::Tally) -> pb::Group {
        let tally = Some(form(&self.tally));
        pb::Group { name: name.to_owned(), service: service.to_owned(), tally, series: self.series }
    }
}

fn step_count(request: &ListCallsRequest) -> usize {
    (u64::from(request.minutes) * 60_000 / STEP_MS) as usize
}

/// Returns this node's part. `request` has valid minutes and an end.
pub(super) fn own(recorder: &Recorder, node: u64, request: &ListCallsRequest) -> ListCallsResponse {
    let kinds = &recorder.shared.catalog.kinds;
    let is_named: Vec<bool> =
        kinds.iter().map(|kind| request.method.as_ref().is_none_or(|name| kind.is_named(name))).collect();
    let user = request.user.as_deref().map(UserName::new);
    let is_wanted = |key: &Key| {
        is_named[key.method] && (request.all || !key.is_housekeeping) && user.is_none_or(|user| user == key.user)
    };
    let count = step_count(request);
    let first = (request.end_ms / STEP_MS).saturating_sub(count as u64);
    let mut steps = vec![Tally::default(); count];
    let (mut methods, mut users) = (BTreeMap::new(), BTreeMap::new());
    for (step, tallies) in recorder.history().steps.range(first..) {
        // This node's clock may be ahead.
        let step = (step - first).min(count as u64 - 1) as usize;
        for (key, tally) in tallies.iter().filter(|(key, _)| is_wanted(key)) {
            let calls = tally.calls();
            steps[step].add(tally);
            methods.entry(key.method).or_insert_with(|| Group::new(count)).add(step, tally, calls);
            users.entry(key.user).or_insert_with(|| Group::new(count)).add(step, tally, calls);
        }
    }
    let mut slow = recorder.shared.slow.calls(is_wanted);
    slow.retain(|call| call.time_ms / STEP_MS >= first);
    slow.iter_mut().for_each(|call| call.node = node);
    let of_method = |(at, group): (usize, Group)| group.named(&kinds[at].name, &kinds[at].service, Tally::to_wire);
    ListCallsResponse {
        step_ms: STEP_MS,
        end_ms: request.end_ms,
        nodes: vec![node],
        missing: Vec::new(),
        in_flight: recorder.in_flight(is_wanted),
        steps: steps.iter().map(|step| pb::Tally { last_error: String::new(), ..step.to_wire() }).collect(),
        methods: methods.into_iter().map(of_method).collect(),
        users: users.into_iter().map(|(user, group)| group.named(user.as_str(), "", Tally::to_wire)).collect(),
        slow,
    }
}

/// Adds up the parts of the nodes.
pub(super) fn sum(request: &ListCallsRequest, parts: Vec<ListCallsResponse>) -> ListCallsResponse {
    let count = step_count(request);
    let mut all = ListCallsResponse { step_ms: STEP_MS, end_ms: request.end_ms, ..ListCallsResponse::default() };
    let mut steps = vec![Tally::default(); count];
    let (mut methods, mut users) = (Vec::new(), Vec::new());
    for part in parts {
        all.nodes.extend(part.nodes);
        all.in_flight = all.in_flight.saturating_add(part.in_flight);
        all.slow.extend(part.slow);
        steps.iter_mut().zip(part.steps).for_each(|(sum, step)| sum.add(&step.into()));
        methods.extend(part.methods);
        users.extend(part.users);
    }
    all.nodes.sort_unstable();
    all.slow.sort_by_key(|call| Reverse(call.time_ms));
    all.slow.truncate(KEPT_MAX);
    all.steps = steps.iter().map(Tally::to_report).collect();
    ListCallsResponse { methods: merged(methods, count), users: merged(users, count), ..all }
}

/// Joins the groups with equal names, and puts the busiest first.
fn merged(groups: Vec<pb::Group>, steps: usize) -> Vec<pb::Group> {
    let mut by_name = BTreeMap::new();
    for pb::Group { name, service, tally, series } in groups {
        let group = by_name.entry((name, service)).or_insert_with(|| Group::new(steps));
        group.tally.add(&tally.unwrap_or_default().into());
        group.series.iter_mut().zip(series).for_each(|(sum, calls)| *sum = sum.saturating_add(calls));
    }
    let mut groups = Vec::from_iter(by_name);
    groups.sort_by_key(|(_, group)| Reverse(group.tally.calls()));
    groups.into_iter().map(|((name, service), group)| group.named(&name, &service, Tally::to_report)).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use roost_core::config::Config;

    use super::super::{Kind, Verdict};
    use super::*;

    const PUT: usize = 0;
    const STATUS: usize = 1;

    /// Each call is a method, a user, its step from `now_ms`, and its microseconds.
    fn node(now_ms: u64, calls: &[(usize, &str, i64, u32)]) -> Arc<Recorder> {
        let kinds = ["/a.KV/Put", "/a.KV/Status"].map(|path| Kind::of_grpc(path, false, false));
        let recorder = Recorder::new(kinds.into(), &Config::default());
        for (method, user, step, us) in calls {
            let key = Key { method: *method, is_housekeeping: *method == STATUS, user: UserName::new(user) };
            let mut history = recorder.history();
            let step = history.steps.entry((now_ms / STEP_MS).saturating_add_signed(*step)).or_default();
            step.entry(key).or_default().count(&Verdict::OK, Some(*us));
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
            sum(&request, nodes.iter().zip([7, 3]).map(|(node, id)| own(node, id, &request)).collect())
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
        let all = ListCallsRequest { all: true, ..ListCallsRequest::default() };
        assert_eq!(
            names(&list(ListCallsRequest { user: Some("bob".into()), ..all.clone() }).methods),
            "Put=1 Status=1"
        );
        for method in ["status", "a.KV/Status"] {
            assert_eq!(names(&list(ListCallsRequest { method: Some(method.into()), ..all.clone() }).users), "bob=1");
        }
    }
}
