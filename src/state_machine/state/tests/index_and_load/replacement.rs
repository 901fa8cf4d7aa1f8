//! Tests of the replacement of an index.

use super::*;
use crate::pb::common::{IndexState, SegmentState};
use crate::pb::store;
use crate::state::engine::tables::{INDEX_TOTALS, SEGMENT_INDEXES};

struct Replacement {
    world: World,
    collection_id: i64,
    old: i64,
    new: i64,
}

fn replace(collection_id: i64, name: &str, index_type: &str, metric: &str) -> Command {
    let index_params = vec![("index_type".into(), index_type.into()), ("metric_type".into(), metric.into())];
    ReplaceIndex { index: Box::new(CreateIndex { index_params, ..index_command(collection_id, 101, name) }) }.into()
}

fn created(reply: Reply) -> (i64, bool) {
    match reply {
        Reply::Index(IndexReply::Created { index_id, existed }) => (index_id, existed),
        reply => panic!("{reply:?}"),
    }
}

#[track_caller]
fn assert_rejected(reply: Reply, text: &str) {
    assert!(matches!(&reply, Reply::Rejected(error) if error.to_string().contains(text)), "{reply:?}");
}

impl Replacement {
    fn begin() -> Self {
        let (mut world, collection_id) = world();
        let (old, _) = created(world.run(create(index_command(collection_id, 101, "i"))));
        let (new, _) = created(world.run(replace(collection_id, "", "DISKANN", "L2")));
        Replacement { world, collection_id, old, new }
    }

    fn advance(&mut self, step: ReplacementStep) -> bool {
        let command = AdvanceReplacement { collection_id: self.collection_id, index_id: self.new, step };
        self.world.run(command) == Reply::Index(IndexReply::Advanced { changed: true })
    }

    fn rows(&self) -> Vec<store::Index> {
        assert_eq!(check::run(&self.world.tables, &|| false).unwrap().findings, []);
        View::new(&self.world.tables).indexes_with_successors(self.collection_id).unwrap()
    }

    fn names(&self) -> Vec<(i64, String)> {
        self.rows().into_iter().map(|index| (index.id, index.name)).collect()
    }

    /// Whether a compaction's output is handed off if it has the old index, and this build of the new one.
    fn is_handed_off(&self, id: i64, build_id: i64, state: IndexState) -> bool {
        let mut txn = roost_machine::kv::Txn::new(&self.world.tables);
        for (index_id, state) in [(self.old, IndexState::Finished), (self.new, state)] {
            let build = store::SegmentIndex { build_id, state: state.into(), ..Default::default() };
            SEGMENT_INDEXES.put(&mut txn, &(id, index_id), &build);
        }
        let output = store::Segment { id, state: SegmentState::Flushed.into(), ..Default::default() };
        View::new(&txn).tasks().coverage(self.collection_id).unwrap().is_handed_off(&output).unwrap()
    }
}

#[test]
fn the_successor_is_hidden_until_it_takes_the_name() {
    let mut it = Replacement::begin();
    assert_eq!(it.names(), [(it.old, "i".into()), (it.new, "i:replacement".into())]);
    assert_eq!(View::new(&it.world.tables).indexes(it.collection_id).unwrap().len(), 1);
    assert!(!it.advance(ReplacementStep::Built) && !it.advance(ReplacementStep::Switched));
    assert!(it.advance(ReplacementStep::Cut) && !it.advance(ReplacementStep::Cut));
    assert!(it.advance(ReplacementStep::Built));
    assert_eq!(it.names(), [(it.new, "i".into())]);
    assert!(!it.advance(ReplacementStep::Switched));
    assert_eq!(created(it.world.run(replace(it.collection_id, "i", "DISKANN", "L2"))), (it.new, true));
}

#[test]
fn a_successor_with_a_failed_build_does_not_take_over() {
    let mut it = Replacement::begin();
    assert!(it.advance(ReplacementStep::Cut));
    for (failed_segments, takes_over) in [(1, false), (0, true)] {
        let mut txn = roost_machine::kv::Txn::new(&it.world.tables);
        let totals = store::IndexTotals { failed_segments, ..Default::default() };
        INDEX_TOTALS.put(&mut txn, &(it.collection_id, it.new), &totals);
        let rows = txn.into_rows();
        it.world.tables.commit(rows);
        assert_eq!(it.advance(ReplacementStep::Built), takes_over);
    }
}

#[test]
fn what_cannot_work_is_refused() {
    let Replacement { mut world, collection_id, old, new } = Replacement::begin();
    assert_eq!(created(world.run(replace(collection_id, "i", "DISKANN", "L2"))), (new, true));
    assert_rejected(world.run(replace(collection_id, "", "DISKANN", "IP")), "keeps the metric type");
    assert_rejected(world.run(replace(collection_id, "other", "DISKANN", "L2")), "keeps the name");
    assert_rejected(world.run(replace(collection_id, "", "IVF_FLAT", "L2")), "is being replaced");
    assert_rejected(world.run(alter_index(collection_id, old, &[("mmap.enabled", "true")], &[])), "is being replaced");
    world.run(drop_index(collection_id, "i"));
    assert_rejected(world.run(replace(collection_id, "", "DISKANN", "L2")), "index not found");
}

#[test]
fn a_drop_of_the_old_index_takes_the_successor_along() {
    for name in ["i", ""] {
        let mut it = Replacement::begin();
        it.world.run(drop_index(it.collection_id, name));
        assert_eq!(it.names(), []);
    }
}

#[test]
fn a_cancelled_successor_stays_in_the_range_of_its_succession() {
    let mut it = Replacement::begin();
    it.world.run(drop_index(it.collection_id, "i:replacement"));
    assert!(!it.advance(ReplacementStep::Cut));
    assert_eq!(it.names(), [(it.old, "i".into())]);
    let succession = it.rows()[0].succession_or_own();
    assert!(succession.first_id == it.old && succession.last_id > it.new);
}

#[test]
fn a_handoff_waits_for_the_successor_only_after_the_cut_and_is_never_reversed() {
    let mut it = Replacement::begin();
    let early = it.new + 1;
    let late = it.new + 1000;
    assert!(it.is_handed_off(late, late, IndexState::Failed));
    for step in [ReplacementStep::Cut, ReplacementStep::Built] {
        assert!(it.advance(step));
        assert!(it.is_handed_off(early, early, IndexState::InProgress));
        assert!(!it.is_handed_off(early, late, IndexState::InProgress), "a compaction that spans the cut");
        assert!(!it.is_handed_off(late, late, IndexState::InProgress));
        assert!(it.is_handed_off(late, late, IndexState::Finished));
    }
}
