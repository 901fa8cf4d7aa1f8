//! Tests of how findings are merged into problems and worded.

#[path = "../../../../tests/it/manual/page.rs"]
#[allow(dead_code, reason = "the other tests of the manual use more of it")]
mod page;

use std::collections::BTreeMap;

use roost_admin::member_findings;
use roost_datacoord::{DataCoordFinding, StoreFault};
use roost_state_machine::pb::admin::{Alarm, ClusterStatusResponse, Disk, Member, MemberReport, NodeStatus, Role};
use roost_state_machine::pb::serving::Load;
use roost_state_machine::pb::store::WorkerRole;
use roost_state_machine::state::testing::World;

use super::*;
use crate::monitor::finding::{CollectionFault, WorkerFault};

fn member(id: u64, is_up: bool) -> MemberReport {
    let status = NodeStatus { node_id: id, term: 5, leader: Some(1), ..Default::default() };
    let member = Some(Member { id, role: Role::Voter.into(), ..Default::default() });
    MemberReport { member, status: is_up.then_some(status), error: format!("host{id}: refused"), took_us: 0 }
}

fn member_problems(reports: Vec<MemberReport>, is_cut_off: bool) -> Vec<Problem> {
    let cluster = ClusterStatusResponse { asked_node: 2, reports };
    let contacts_ms = BTreeMap::from([(1, 100), (2, 900), (3, 300), (4, 400), (5, 900)]);
    MemberDiagnosis { cluster: &cluster, last_seen_ms: &contacts_ms, is_isolated: is_cut_off, replace_after_ms: None }
        .problems(&member_findings(&cluster))
}

fn leader_problems(findings: &[Finding], workers: &[Worker], tracker: &WorkerTracker) -> Vec<Problem> {
    let world = World::default();
    let storage = ObjectStoreConfig::default();
    Diagnosis { view: &world.view(), workers, tracker, storage: &storage, is_out_of_space: false }.problems(findings)
}

fn kinds(problems: &[Problem]) -> Vec<&str> {
    problems.iter().map(|problem| problem.kind.as_str()).collect()
}

fn query_node(id: i64) -> Worker {
    Worker { id, role: WorkerRole::QueryNode.into(), address: format!("host{id}:21123"), ..Default::default() }
}

fn unresponsive(id: i64) -> Finding {
    Finding::Worker { roles: vec![query_node(id)], fault: WorkerFault::Unresponsive { error: "refused".into() } }
}

fn unserved(count: usize) -> Finding {
    let load = Load { database: "shelf".into(), collection: "it's $1".into(), ..Default::default() };
    Finding::Collections { fault: CollectionFault::Unserved, count, examples: vec![load] }
}

#[test]
fn a_lost_quorum_is_one_problem_since_the_majority_last_answered() {
    let found = member_problems((1..=5).map(|id| member(id, id == 2)).collect(), true);
    assert_eq!(kinds(&found), [NO_QUORUM]);
    assert_eq!(found[0].since_ms, 400, "nodes 2, 4 and 5 were the last majority");
    assert!(found[0].cause.contains("node 3 does not answer at host3: refused."), "{}", found[0].cause);
}

#[test]
fn one_dead_member_only_degrades() {
    let found = member_problems(vec![member(1, true), member(2, true), member(3, false)], false);
    assert_eq!((kinds(&found), found[0].since_ms, found[0].state.as_str()), (vec![MEMBER_DOWN], 300, "Degraded"));
    assert!(found[0].title.contains("one more failure"));
}

#[test]
fn a_foreign_disk_is_always_named_but_only_a_leader_advises_its_replacement() {
    let problems = |down: Option<u64>| {
        let mut reports = Vec::from([1, 2, 3].map(|id| member(id, down != Some(id))));
        reports[2].member.as_mut().unwrap().incarnation = "recorded".into();
        reports[2].status.as_mut().unwrap().incarnation = "restored".into();
        member_problems(reports, false)
    };
    let found = problems(None);
    assert_eq!(kinds(&found), [MEMBER_FOREIGN]);
    assert!(found[0].remedy.contains("`roostctl member replace 3 NEW_ID`"), "{}", found[0].remedy);
    // Node 1 still calls itself the leader when node 2 is down.
    for down in [1, 2] {
        let found = problems(Some(down));
        assert_eq!(kinds(&found), [NO_QUORUM, MEMBER_FOREIGN]);
        assert!(found[0].cause.contains("node 3 has another data directory"), "{}", found[0].cause);
        for advice in [&format!("Start roostd again on node {down}"), "its own data directory", "cluster recover"] {
            assert!(found[0].remedy.contains(advice), "{}", found[0].remedy);
        }
        assert!(found[1].remedy.starts_with("Delete and replace no data directory"), "{}", found[1].remedy);
    }
}

#[test]
fn members_that_answer_do_not_hide_a_broken_raft() {
    assert_eq!(kinds(&member_problems((1..=3).map(|id| member(id, true)).collect(), true)), [NO_LEADER]);
}

#[test]
fn a_full_disk_explains_its_lag_and_is_fatal_without_a_majority() {
    let problems = |second_answers: bool| {
        let mut reports = vec![member(1, true), member(2, second_answers), member(3, true)];
        let leader = reports[0].status.as_mut().unwrap();
        leader.alarms.push(Alarm { kind: "NOSPACE".into(), node_id: 3, ..Default::default() });
        leader.committed_index = 50_000;
        leader.applied_index = 50_000;
        if let Some(status) = &mut reports[1].status {
            status.applied_index = 50_000;
        }
        let disk =
            Disk { directory: "/data".into(), free_bytes: 5 << 20, min_free_bytes: 8 << 20, ample_bytes: 12 << 20 };
        reports[2].status.as_mut().unwrap().disk = Some(disk);
        member_problems(reports, false)
    };
    let found = problems(true);
    assert_eq!((kinds(&found), found[0].state.as_str()), (vec![DISK_FULL], "Degraded"));
    assert!(found[0].cause.contains("5 MiB are free at /data") && found[0].remedy.contains("12 MiB"), "{found:?}");
    let found = problems(false);
    assert_eq!((kinds(&found), found[0].state.as_str()), (vec![DISK_FULL, MEMBER_DOWN], "Unhealthy"));
}

#[test]
fn the_only_query_node_is_named_before_and_after_the_end_of_its_session() {
    let mut tracker = WorkerTracker::default();
    tracker.update(vec![query_node(7)], 10);
    tracker.last_seen_ms.insert(7, 20);
    let before = leader_problems(&[unserved(10_000), unresponsive(7)], &[query_node(7)], &tracker);
    tracker.update(Vec::new(), 90);
    for found in [before, leader_problems(&[unserved(10_000)], &[], &tracker)] {
        assert_eq!((kinds(&found), found[0].since_ms), (vec![COLLECTION_UNSERVED], 20));
        assert!(found[0].title.starts_with("No query node is left, so 10000 collections (shelf."), "{found:?}");
        assert!(found[0].cause.starts_with("Query node 7 (host7:21123)"), "{found:?}");
        assert_eq!(found[0].commands.last().unwrap(), r"roostctl load explain 'it'\''s $1' --db shelf");
    }
}

#[test]
fn a_dead_query_node_without_effect_is_its_own_problem() {
    let workers = [query_node(7), query_node(8)];
    assert_eq!(kinds(&leader_problems(&[unresponsive(7)], &workers, &WorkerTracker::default())), [WORKER_DOWN]);
    let found = leader_problems(&[unresponsive(7), unserved(1)], &workers, &WorkerTracker::default());
    assert!(found[0].title.starts_with("Searches of") && found[0].cause.contains("Query node 7"), "{found:?}");
}

#[test]
fn a_refused_key_explains_a_failed_run() {
    let run = Finding::Data(DataCoordFinding::GcRunFailed { run: 1, error: "403".into(), ended_ms: 5 });
    let error = "GET ... 403: <Error><Code>InvalidAccessKeyId</Code>\n<Message>No such\nkey</Message></Error>";
    let findings = [Finding::Data(DataCoordFinding::Store(StoreFault::AccessDenied(error.into()))), run];
    let found = leader_problems(&findings, &[], &WorkerTracker::default());
    assert_eq!(kinds(&found), [OBJECT_STORE]);
    assert!(found[0].cause.ends_with("answers: InvalidAccessKeyId: No such key."), "{}", found[0].cause);
    assert_eq!(kinds(&leader_problems(&findings[1..], &[], &WorkerTracker::default())), [GC_FAILING]);
}

#[test]
fn the_worst_comes_first_and_then_the_cause() {
    let problem = |kind: &str, state: &str| Problem { kind: kind.into(), state: state.into(), ..Default::default() };
    let mut problems = [
        problem("of_a_later_version", "Degraded"),
        problem(INDEX_FAILING, "Degraded"),
        problem(OBJECT_STORE, "Degraded"),
        problem(COLLECTION_UNSERVED, "Unhealthy"),
    ];
    sort(&mut problems);
    assert_eq!(kinds(&problems), [COLLECTION_UNSERVED, OBJECT_STORE, INDEX_FAILING, "of_a_later_version"]);
}

#[test]
fn the_manual_explains_every_kind() {
    let rows = EXPLAINED.map(|[kind, meaning, remedy]| format!("| `{kind}` |{meaning} |{remedy} |\n"));
    let table = format!("\n| Kind | Meaning | What to do |\n| --- | --- | --- |\n{}", rows.concat());
    page::assert_generated("docs/reference/problems.md", |text| page::replace_generated_tail(text, &table));
}

#[test]
fn the_remedy_for_a_lost_disk_fits_the_way_in_which_nodes_get_their_ids() {
    let cluster =
        ClusterStatusResponse { asked_node: 2, reports: vec![member(1, true), member(2, true), member(3, false)] };
    for (replace_after_ms, advice) in [(None, "`roostctl member replace 3 NEW_ID`"), (Some(60_000), "after 60 s")] {
        let members =
            MemberDiagnosis { cluster: &cluster, last_seen_ms: &BTreeMap::new(), is_isolated: false, replace_after_ms };
        let problems = members.problems(&member_findings(&cluster));
        assert!(problems.iter().any(|one| one.remedy.contains(advice)), "{problems:?}");
    }
}
