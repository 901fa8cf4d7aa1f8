//! Tests what is visible through views, and which subscribers receive which events.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::*;
use crate::kv::{KeyRange, Visitor};
use crate::storage::mem::MemEngine;
use crate::types::{CommittedLeaderId, LogCommand};

struct EchoMachine;

/// Emits each byte of a command as an event; `c` is a routine event.
impl Machine for EchoMachine {
    type Event = u8;

    const APPLY_VERSION: u32 = 1;

    fn apply(&self, _: &ApplyContext, bytes: &[u8], _: &mut Txn<'_>, events: &mut Vec<u8>) -> io::Result<Vec<u8>> {
        events.extend_from_slice(bytes);
        Ok(Vec::new())
    }

    fn is_routine(event: &u8) -> bool {
        *event == b'c'
    }

    fn describe(&self, _: &[u8]) -> String {
        String::new()
    }

    fn on_restore(&self, _: &dyn Read) -> io::Result<()> {
        Ok(())
    }
}

/// An engine that records the store's progress at each write.
#[derive(Default)]
struct SpyEngine {
    engine: MemEngine,
    state: Mutex<Option<Arc<SharedState<EchoMachine>>>>,
    /// The visible and applied indexes when the last batch was written.
    visible_index: AtomicU64,
    applied: AtomicU64,
    memberships: AtomicU64,
    /// What a reader's view showed after each write, if the test records it.
    views: Mutex<Option<Vec<(u64, usize)>>>,
}

impl Read for SpyEngine {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.engine.get(space, key)
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.engine.scan(space, range, reverse, visit)
    }
}

impl Engine for SpyEngine {
    fn write_unlogged(&self, batch: Batch) -> io::Result<()> {
        if let Some(state) = self.state.lock().as_ref() {
            self.visible_index.store(state.visible_index(), Ordering::Relaxed);
            self.applied.store(state.applied.borrow().map_or(0, |id| id.index()), Ordering::Relaxed);
            let memberships = batch.ops.iter().filter(|(_, key, _)| key == b"membership").count();
            self.memberships.fetch_add(memberships as u64, Ordering::Relaxed);
        }
        self.engine.write_unlogged(batch)?;
        if let (Some(views), Some(state)) = (self.views.lock().as_mut(), self.state.lock().as_ref()) {
            views.push(view_summary(state));
            assert!(system::member_record(&self.engine, 1)?.is_some(), "nodes can be identified at all times");
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.engine.sync()
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        self.engine.write(batch)
    }

    fn flush(&self) -> io::Result<()> {
        self.engine.flush()
    }

    fn log_segment_bytes(&self) -> u64 {
        self.engine.log_segment_bytes()
    }

    fn pin(&self) -> Arc<dyn Read> {
        self.engine.pin()
    }

    fn reclaim(&self, space: Space, from: &[u8], to: &[u8]) -> io::Result<()> {
        self.engine.reclaim(space, from, to)
    }

    fn size(&self, space: Space) -> u64 {
        self.engine.size(space)
    }

    fn is_stalled(&self) -> bool {
        false
    }
}

/// Returns the index and the number of system rows of a view.
fn view_summary(state: &SharedState<EchoMachine>) -> (u64, usize) {
    let view = state.view();
    let mut rows = 0;
    let mut count = |_: &[u8], _: &[u8]| {
        rows += 1;
        Ok(std::ops::ControlFlow::Continue(()))
    };
    view.scan(Space::SYSTEM, KeyRange::ALL, false, &mut count).unwrap();
    (view.position().unwrap().index(), rows)
}

fn open_store(engine: &Arc<SpyEngine>) -> (tempfile::TempDir, StateStore<EchoMachine>) {
    let dir = tempfile::tempdir().unwrap();
    let store = StateStore::open(engine.clone(), dir.path().into(), EchoMachine).unwrap();
    (dir, store)
}

fn entry(index: u64, payload: Payload) -> EntryResponder<TypeConfig> {
    (LogEntry { log_id: LogId::new(CommittedLeaderId::new(1), index), payload }, None)
}

#[tokio::test]
async fn an_index_is_visible_before_its_write_and_applied_after() {
    let engine = Arc::<SpyEngine>::default();
    let (_dir, mut store) = open_store(&engine);
    *engine.state.lock() = Some(store.shared());
    let seen = || (engine.visible_index.load(Ordering::Relaxed), engine.applied.load(Ordering::Relaxed));
    let members = openraft::Membership::new_with_defaults(vec![[1].into()], []);
    for (index, payload) in [(1, Payload::Membership(members)), (2, Payload::Blank), (3, Payload::Blank)] {
        store.apply(futures::stream::iter([Ok(entry(index, payload))])).await.unwrap();
        assert_eq!(seen(), (index, index - 1));
        assert_eq!(AppliedPosition::read(engine.as_ref()).unwrap(), store.position);
    }
    assert_eq!(store.position.membership.voter_ids().collect::<Vec<_>>(), [1]);
    assert_eq!(engine.memberships.load(Ordering::Relaxed), 1, "the membership is written only when it changes");
}

#[tokio::test]
async fn routine_events_reach_only_subscribers_to_all_events() {
    let (_dir, mut store) = open_store(&Arc::default());
    let shared = store.shared();
    let mut all = shared.all_events.subscribe();
    let mut some = shared.events.subscribe();
    for (index, data) in (1..).zip(["c", "", "cc", "xc", "x"]) {
        let command = LogCommand { kind: CommandKind::App, term: 1, proposer: 1, data: data.into() };
        store.apply(futures::stream::iter([Ok(entry(index, Payload::Normal(command)))])).await.unwrap();
    }
    shared.publish(store.position.applied, vec![AppliedEvents { index: 5, events: Vec::new() }]);
    let received = |feed: &mut tokio::sync::broadcast::Receiver<Arc<AppliedEvents<u8>>>| {
        std::iter::from_fn(|| feed.try_recv().ok())
            .map(|batch| (batch.index, String::from_utf8(batch.events.clone()).unwrap()))
            .collect::<Vec<_>>()
    };
    let batches =
        |expected: &[(u64, &str)]| expected.iter().map(|(at, what)| (*at, (*what).to_owned())).collect::<Vec<_>>();
    assert_eq!(received(&mut all), batches(&[(1, "c"), (3, "cc"), (4, "xc"), (5, "x"), (5, "")]));
    assert_eq!(received(&mut some), batches(&[(4, "xc"), (5, "x"), (5, "")]), "the last batch reports replaced rows");
}

#[tokio::test]
async fn readers_see_the_old_state_until_a_snapshot_is_installed_and_wait_for_nothing() {
    let announce = |node| {
        let data = codec::encode(&SystemCommand::Announce { node, incarnation: 7, apply_version: 1 }).unwrap().into();
        Payload::Normal(LogCommand { kind: CommandKind::System, term: 1, proposer: 1, data })
    };
    let (_far, mut source) = open_store(&Arc::default());
    for index in 1..=5 {
        source.apply(futures::stream::iter([Ok(entry(index, announce(index)))])).await.unwrap();
    }
    let snapshot = source.get_snapshot_builder().await.build_snapshot().await.unwrap();

    let engine = Arc::<SpyEngine>::default();
    let (_dir, mut store) = open_store(&engine);
    store.apply(futures::stream::iter([Ok(entry(1, announce(1)))])).await.unwrap();
    let state = store.shared();
    let before = view_summary(&state);
    let after = view_summary(&source.shared());
    assert!(before.0 == 1 && after.0 == 5 && before.1 < after.1, "{before:?} {after:?}");
    (*engine.state.lock(), *engine.views.lock()) = (Some(state.clone()), Some(Vec::new()));
    store.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    let seen = engine.views.lock().take().unwrap();
    assert!(seen.len() >= 3 && seen.iter().all(|view| *view == before), "{seen:?}");
    assert_eq!(view_summary(&state), after);
}

#[tokio::test]
async fn a_built_snapshot_keeps_no_old_rows() {
    let (_dir, mut store) = open_store(&Arc::default());
    store.apply(futures::stream::iter([Ok(entry(1, Payload::Blank))])).await.unwrap();
    assert!(store.get_current_snapshot().await.unwrap().is_none(), "the state is not flushed");
    store.get_snapshot_builder().await.build_snapshot().await.unwrap();
    store.apply(futures::stream::iter([Ok(entry(2, Payload::Blank))])).await.unwrap();
    let current = store.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(current.meta.last_log_id.map(|id| id.index()), Some(2));
}

#[tokio::test]
async fn dead_rows_are_deleted_only_from_the_state_in_which_they_were_found() {
    let far = Arc::<SpyEngine>::default();
    let engine = Arc::<SpyEngine>::default();
    let (_far, mut source) = open_store(&far);
    let mut row = Batch::default();
    row.put(Space::VERSIONS, *b"k", *b"");
    far.write(row.clone()).unwrap();
    source.apply(futures::stream::iter([Ok(entry(1, Payload::Blank))])).await.unwrap();
    let snapshot = source.get_snapshot_builder().await.build_snapshot().await.unwrap();
    let deletion = |space| {
        let mut batch = Batch::default();
        batch.delete(space, *b"k");
        batch
    };

    let (_dir, mut store) = open_store(&engine);
    let state = store.shared();
    let before = state.generation();
    state.begin_install();
    assert!(!state.delete_dead_rows(deletion(Space::VERSIONS), before).unwrap(), "an installation has begun");
    store.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    assert!(!state.delete_dead_rows(deletion(Space::VERSIONS), before).unwrap(), "it has ended");
    for forbidden in [deletion(Space::KEYS), deletion(Space::LOG), row] {
        state.delete_dead_rows(forbidden, state.generation()).unwrap_err();
    }
    let pinned = state.view();
    assert!(state.delete_dead_rows(deletion(Space::VERSIONS), state.generation()).unwrap());
    assert_eq!(engine.get(Space::VERSIONS, b"k").unwrap(), None);
    assert_eq!(pinned.get(Space::VERSIONS, b"k").unwrap(), Some(Vec::new()));
}
