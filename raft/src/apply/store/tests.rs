//! Tests of what views show, and which subscribers receive which events.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::*;
use crate::kv::{KeyRange, Visit};
use crate::storage::mem::MemEngine;
use crate::types::{Command, CommittedLeaderId};

struct Idle;

/// Emits the bytes of each command as events; `c` is a common one.
impl Machine for Idle {
    type Event = u8;

    const APPLY_VERSION: u32 = 1;

    fn apply(&self, _: &ApplyContext, bytes: &[u8], _: &mut Txn<'_>, events: &mut Vec<u8>) -> io::Result<Vec<u8>> {
        events.extend_from_slice(bytes);
        Ok(Vec::new())
    }

    fn is_common(event: &u8) -> bool {
        *event == b'c'
    }

    fn describe(&self, _: &[u8]) -> String {
        String::new()
    }

    fn restored(&self, _: &dyn Read) -> io::Result<()> {
        Ok(())
    }
}

/// An engine that records the store's progress at each write.
#[derive(Default)]
struct Watched {
    engine: MemEngine,
    state: Mutex<Option<Arc<StateShared<Idle>>>>,
    /// The values of `shown` and `applied` when the last batch was written.
    shown: AtomicU64,
    applied: AtomicU64,
    memberships: AtomicU64,
    /// What a reader's view showed after each write, if the test records it.
    views: Mutex<Option<Vec<(u64, usize)>>>,
}

impl Read for Watched {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.engine.get(space, key)
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visit<'_>) -> io::Result<()> {
        self.engine.scan(space, range, reverse, visit)
    }
}

impl Engine for Watched {
    fn write(&self, batch: Batch) -> io::Result<()> {
        if let Some(state) = self.state.lock().as_ref() {
            self.shown.store(state.shown(), Ordering::Relaxed);
            self.applied.store(state.applied.borrow().map_or(0, |id| id.index()), Ordering::Relaxed);
            let memberships = batch.ops.iter().filter(|(_, key, _)| key == b"membership").count();
            self.memberships.fetch_add(memberships as u64, Ordering::Relaxed);
        }
        self.engine.write(batch)?;
        if let (Some(views), Some(state)) = (self.views.lock().as_mut(), self.state.lock().as_ref()) {
            views.push(shows(state));
            assert!(system::node_facts(&self.engine, 1)?.is_some(), "nodes can be identified at all times");
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.engine.sync()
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

    fn stalled(&self) -> bool {
        false
    }
}

/// Returns the index and the number of system rows of a view.
fn shows(state: &StateShared<Idle>) -> (u64, usize) {
    let view = state.view();
    let mut rows = 0;
    let mut count = |_: &[u8], _: &[u8]| {
        rows += 1;
        Ok(std::ops::ControlFlow::Continue(()))
    };
    view.scan(Space::SYSTEM, KeyRange::ALL, false, &mut count).unwrap();
    (view.position().unwrap().index(), rows)
}

fn opened(engine: &Arc<Watched>) -> (tempfile::TempDir, StateStore<Idle>) {
    let dir = tempfile::tempdir().unwrap();
    let wal = Wal::start(engine.clone(), &dir.path().join("synced.mark")).unwrap();
    let store = StateStore::open(engine.clone(), wal, dir.path().into(), Idle).unwrap();
    (dir, store)
}

fn entry(index: u64, payload: Payload) -> EntryResponder<TypeConfig> {
    (Entry { log_id: LogId::new(CommittedLeaderId::new(1), index), payload }, None)
}

#[tokio::test]
async fn an_index_counts_as_shown_before_its_rows_are_written_and_as_applied_after() {
    let engine = Arc::<Watched>::default();
    let (_dir, mut store) = opened(&engine);
    *engine.state.lock() = Some(store.shared());
    let seen = || (engine.shown.load(Ordering::Relaxed), engine.applied.load(Ordering::Relaxed));
    let members = openraft::Membership::new_with_defaults(vec![[1].into()], []);
    for (index, payload) in [(1, Payload::Membership(members)), (2, Payload::Blank), (3, Payload::Blank)] {
        store.apply(futures::stream::iter([Ok(entry(index, payload))])).await.unwrap();
        assert_eq!(seen(), (index, index - 1));
        assert_eq!(Position::read(engine.as_ref()).unwrap(), store.position);
    }
    assert_eq!(store.position.membership.voter_ids().collect::<Vec<_>>(), [1]);
    assert_eq!(engine.memberships.load(Ordering::Relaxed), 1, "the membership is written only when it changes");
}

#[tokio::test]
async fn entries_with_only_common_events_wake_only_subscribers_to_all() {
    let (_dir, mut store) = opened(&Arc::default());
    let shared = store.shared();
    let (mut all, mut some) = (shared.all_events.subscribe(), shared.events.subscribe());
    for (index, data) in (1..).zip(["c", "", "cc", "xc", "x"]) {
        let command = Command { kind: CommandKind::App, term: 1, proposer: 1, data: data.into() };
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
        Payload::Normal(Command { kind: CommandKind::System, term: 1, proposer: 1, data })
    };
    let (_far, mut source) = opened(&Arc::default());
    for index in 1..=5 {
        source.apply(futures::stream::iter([Ok(entry(index, announce(index)))])).await.unwrap();
    }
    let snapshot = source.get_snapshot_builder().await.build_snapshot().await.unwrap();

    let engine = Arc::<Watched>::default();
    let (_dir, mut store) = opened(&engine);
    store.apply(futures::stream::iter([Ok(entry(1, announce(1)))])).await.unwrap();
    let state = store.shared();
    let (before, after) = (shows(&state), shows(&source.shared()));
    assert!(before.0 == 1 && after.0 == 5 && before.1 < after.1, "{before:?} {after:?}");
    (*engine.state.lock(), *engine.views.lock()) = (Some(state.clone()), Some(Vec::new()));
    store.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    let seen = engine.views.lock().take().unwrap();
    assert!(seen.len() >= 3 && seen.iter().all(|view| *view == before), "{seen:?}");
    assert_eq!(shows(&state), after);
}

#[tokio::test]
async fn dead_rows_are_deleted_only_from_the_state_in_which_they_were_found() {
    let (far, engine) = (Arc::<Watched>::default(), Arc::<Watched>::default());
    let (_far, mut source) = opened(&far);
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

    let (_dir, mut store) = opened(&engine);
    let state = store.shared();
    let before = state.installs();
    state.keep_showing();
    assert!(!state.delete_dead(deletion(Space::VERSIONS), before).unwrap(), "an installation has begun");
    store.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    assert!(!state.delete_dead(deletion(Space::VERSIONS), before).unwrap(), "it has ended");
    for forbidden in [deletion(Space::KEYS), deletion(Space::LOG), row] {
        state.delete_dead(forbidden, state.installs()).unwrap_err();
    }
    let pinned = state.view();
    assert!(state.delete_dead(deletion(Space::VERSIONS), state.installs()).unwrap());
    assert_eq!(engine.get(Space::VERSIONS, b"k").unwrap(), None);
    assert_eq!(pinned.get(Space::VERSIONS, b"k").unwrap(), Some(Vec::new()));
}
