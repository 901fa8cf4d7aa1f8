//! Randomized test with drops, compactions, store failures and leader changes. The files of every live or loaded
//! segment must survive, and all other files must eventually be deleted.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use super::*;

/// A simple generator (xorshift), so that a failure can be repeated.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 % end as u64).unwrap()
    }

    fn take(&mut self, from: &mut Vec<i64>) -> Option<i64> {
        (!from.is_empty()).then(|| from.swap_remove(self.below(from.len())))
    }
}

struct Model {
    env: Fixture,
    random: Random,
    live: Vec<i64>,
    next: i64,
    /// The files of segments that are live or loaded.
    needed: BTreeMap<i64, Vec<String>>,
}

impl Model {
    async fn add(&mut self, inputs: &[i64]) {
        self.next += 1;
        self.env.add(self.next, inputs).await;
        self.live.push(self.next);
        self.needed.insert(self.next, self.env.names(self.next));
    }

    /// Drops a segment, which query nodes may still use.
    fn drop_one(&mut self, id: i64) {
        self.env.drop_segment(id);
        match self.random.below(4) {
            0 => _ = self.env.loaded.0.lock().as_mut().unwrap().insert(id),
            _ => _ = self.needed.remove(&id),
        }
    }

    fn release_all(&mut self) {
        self.env.loaded.0.lock().as_mut().unwrap().clear();
        let live: BTreeSet<i64> = self.live.iter().copied().collect();
        self.needed.retain(|id, _| live.contains(id));
    }

    async fn act(&mut self) {
        match self.random.below(8) {
            0..=2 => self.add(&[]).await,
            3 => {
                if let Some(id) = self.random.take(&mut self.live) {
                    self.drop_one(id);
                }
            }
            4 => {
                let count = 1 + self.random.below(3);
                let inputs: Vec<i64> = (0..count).filter_map(|_| self.random.take(&mut self.live)).collect();
                self.add(&inputs).await;
                for id in inputs {
                    self.drop_one(id);
                }
            }
            5 => {
                self.next += 1;
                let collection = self.env.collection.id;
                let segment = self.next;
                self.env.put(&format!("insert_log/{collection}/7/{segment}/0/1001")).await;
            }
            6 => self.release_all(),
            _ => {
                let mut number = |end| u32::try_from(self.random.below(end)).unwrap();
                let failures = number(5);
                let until_deposed = number(9);
                self.env.files.failures.store(failures, Ordering::Relaxed);
                self.env.files.depose_after.store(until_deposed, Ordering::Relaxed);
            }
        }
    }

    async fn check(&self, seed: u64) {
        let all = self.env.all_files().await;
        for (id, names) in &self.needed {
            assert!(names.iter().all(|name| all.contains(name)), "seed {seed}: segment {id} lost a file");
        }
    }
}

#[tokio::test]
async fn needed_files_stay_and_all_others_go() {
    let mut interrupted = 0;
    let mut failed = 0;
    for seed in 1..=24 {
        let env = Fixture::new().await;
        let random = Random(u64::wrapping_mul(seed, 0x9e37_79b9_7f4a_7c15));
        let mut model = Model { env, random, live: Vec::new(), next: 1 << 52, needed: BTreeMap::new() };
        for _ in 0..20 {
            for _ in 0..4 {
                model.act().await;
            }
            match model.env.collect().await {
                Some(run) => failed += u32::from(run.failed_files > 0),
                None => interrupted += 1,
            }
            model.check(seed).await;
        }
        model.release_all();
        model.env.files.failures.store(0, Ordering::Relaxed);
        model.env.files.depose_after.store(0, Ordering::Relaxed);
        // The first run may be one that was interrupted.
        for _ in 0..2 {
            model.env.collect().await.unwrap();
        }
        let left: BTreeSet<String> = model.needed.values().flatten().cloned().collect();
        assert_eq!(model.env.all_files().await, left, "seed {seed}");
        let collection = model.env.collection.id;
        let records = model.env.view(|view| view.segments().by_collection(collection, None).unwrap());
        assert_eq!(records.len(), model.live.len(), "seed {seed}");
        let view = model.env.raft.view().unwrap();
        assert_eq!(view.garbage().discarded_segments(None, 1).unwrap(), []);
    }
    assert!(interrupted > 0 && failed > 0, "{interrupted} runs were interrupted, {failed} failed partially");
}
