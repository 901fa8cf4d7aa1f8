//! Finds the watchers of a key: single keys by hash, and ranges with a tree. Idle watchers cost nothing when other keys
//! change.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;

use super::interval_tree::IntervalTree;
use super::queue::WatchQueue;
use super::selector::KeySelector;

/// Where to deliver the changes of one interest (a watched key or range).
#[derive(Clone)]
pub struct WatchTarget {
    pub queue: Arc<WatchQueue>,
    /// The interest's ID within its queue.
    pub interest: u64,
}

/// All interests of one node.
#[derive(Default)]
pub struct WatchIndex {
    keys: HashMap<Bytes, Vec<WatchTarget>>,
    ranges: IntervalTree<Vec<WatchTarget>>,
}

impl WatchIndex {
    pub fn add(&mut self, selector: &KeySelector, target: WatchTarget) {
        match selector {
            KeySelector::Key(key) => self.keys.entry(key.clone()).or_default().push(target),
            KeySelector::Range { start, end } => match self.ranges.get_mut(start, end) {
                Some(targets) => targets.push(target),
                None => self.ranges.insert(start.clone(), end.clone(), vec![target]),
            },
        }
    }

    pub fn remove(&mut self, selector: &KeySelector, queue: &Arc<WatchQueue>, interest: u64) {
        let remove_from = |targets: &mut Vec<WatchTarget>| {
            let matches = |target: &WatchTarget| target.interest == interest && Arc::ptr_eq(&target.queue, queue);
            if let Some(index) = targets.iter().position(matches) {
                targets.swap_remove(index);
            }
            targets.is_empty()
        };
        match selector {
            KeySelector::Key(key) => {
                if self.keys.get_mut(key).is_some_and(remove_from) {
                    self.keys.remove(key);
                }
            }
            KeySelector::Range { start, end } => {
                if self.ranges.get_mut(start, end).is_some_and(remove_from) {
                    self.ranges.remove(start, end);
                }
            }
        }
    }

    pub fn visit(&self, key: &[u8], mut visit: impl FnMut(&WatchTarget)) {
        if let Some(targets) = self.keys.get(key) {
            for target in targets {
                visit(target);
            }
        }
        self.ranges.visit(key, &mut |targets: &Vec<WatchTarget>| {
            for target in targets {
                visit(target);
            }
        });
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_empty()
    }
}
