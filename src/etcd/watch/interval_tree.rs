//! An interval tree that finds the ranges containing a key: a treap ordered by range start, in which each node stores
//! the maximum end in its subtree. A lookup costs O(log n) plus the number of matches.

use std::cmp::Ordering;

use bytes::Bytes;

use super::selector::RangeEnd;

/// Maps ranges to values. Random priorities keep the tree balanced for any insertion order.
pub struct IntervalTree<T> {
    root: Tree<T>,
}

type Tree<T> = Option<Box<Node<T>>>;
/// Ranges sort by start, then by end.
type SortKey<'a> = (&'a Bytes, &'a RangeEnd);

struct Node<T> {
    start: Bytes,
    end: RangeEnd,
    /// The maximum end in this subtree.
    max_end: RangeEnd,
    priority: u64,
    value: T,
    left: Tree<T>,
    right: Tree<T>,
}

impl<T> Default for IntervalTree<T> {
    fn default() -> Self {
        IntervalTree { root: None }
    }
}

impl<T> IntervalTree<T> {
    pub fn get_mut(&mut self, start: &Bytes, end: &RangeEnd) -> Option<&mut T> {
        let mut tree = &mut self.root;
        while let Some(node) = tree {
            match (start, end).cmp(&node.sort_key()) {
                Ordering::Less => tree = &mut node.left,
                Ordering::Equal => return Some(&mut node.value),
                Ordering::Greater => tree = &mut node.right,
            }
        }
        None
    }

    /// Adds a range, which must not exist yet.
    pub fn insert(&mut self, start: Bytes, end: RangeEnd, value: T) {
        let (below, above) = split(self.root.take(), (&start, &end));
        let max_end = end.clone();
        let priority = rand::random();
        let node = Box::new(Node { start, end, max_end, priority, value, left: None, right: None });
        self.root = merge(merge(below, Some(node)), above);
    }

    pub fn remove(&mut self, start: &Bytes, end: &RangeEnd) {
        self.root = remove(self.root.take(), (start, end));
    }

    /// Visits the values of the ranges that contain `key`.
    pub fn visit(&self, key: &[u8], visit: &mut impl FnMut(&T)) {
        visit_subtree(&self.root, key, visit);
    }

    pub fn is_empty(&self) -> bool {
        self.root.is_none()
    }
}

impl<T> Node<T> {
    fn sort_key(&self) -> SortKey<'_> {
        (&self.start, &self.end)
    }

    /// Recomputes `max_end` after a subtree has changed.
    fn update_max(mut self: Box<Self>) -> Box<Self> {
        let child_ends = [&self.left, &self.right].into_iter().flatten().map(|node| &node.max_end);
        let max_end = child_ends.fold(&self.end, |max_end, end| max_end.max(end));
        if *max_end != self.max_end {
            self.max_end = max_end.clone();
        }
        self
    }
}

/// Splits a tree into the ranges before `sort_key` and the others.
fn split<T>(tree: Tree<T>, sort_key: SortKey<'_>) -> (Tree<T>, Tree<T>) {
    let Some(mut node) = tree else { return (None, None) };
    if node.sort_key() < sort_key {
        let (below, above) = split(node.right.take(), sort_key);
        node.right = below;
        (Some(node.update_max()), above)
    } else {
        let (below, above) = split(node.left.take(), sort_key);
        node.left = above;
        (below, Some(node.update_max()))
    }
}

/// Joins two trees. Everything in `below` must come before everything in `above`.
fn merge<T>(below: Tree<T>, above: Tree<T>) -> Tree<T> {
    match (below, above) {
        (None, tree) | (tree, None) => tree,
        (Some(mut below), Some(mut above)) => {
            if below.priority >= above.priority {
                below.right = merge(below.right.take(), Some(above));
                Some(below.update_max())
            } else {
                above.left = merge(Some(below), above.left.take());
                Some(above.update_max())
            }
        }
    }
}

fn remove<T>(tree: Tree<T>, sort_key: SortKey<'_>) -> Tree<T> {
    let mut node = tree?;
    match sort_key.cmp(&node.sort_key()) {
        Ordering::Less => node.left = remove(node.left.take(), sort_key),
        Ordering::Greater => node.right = remove(node.right.take(), sort_key),
        Ordering::Equal => return merge(node.left.take(), node.right.take()),
    }
    Some(node.update_max())
}

fn visit_subtree<T>(tree: &Tree<T>, key: &[u8], visit: &mut impl FnMut(&T)) {
    let Some(node) = tree else { return };
    if !node.max_end.is_after(key) {
        return;
    }
    visit_subtree(&node.left, key, visit);
    if *node.start <= *key {
        if node.end.is_after(key) {
            visit(&node.value);
        }
        visit_subtree(&node.right, key, visit);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn depth<T>(tree: &Tree<T>) -> usize {
        tree.as_ref().map_or(0, |node| 1 + depth(&node.left).max(depth(&node.right)))
    }

    proptest! {
        #[test]
        fn agrees_with_a_scan(steps in prop::collection::vec((any::<bool>(), 0u8..40, 1u8..42), 1..200)) {
            let mut ranges = IntervalTree::default();
            let mut model = BTreeMap::new();
            for (number, (add, start, length)) in steps.into_iter().enumerate() {
                let end = if length > 40 { RangeEnd::Unbounded } else { RangeEnd::At(vec![start + length].into()) };
                let start = Bytes::from(vec![start]);
                match (add, ranges.get_mut(&start, &end)) {
                    (true, Some(value)) => *value = number,
                    (true, None) => ranges.insert(start.clone(), end.clone(), number),
                    (false, _) => ranges.remove(&start, &end),
                }
                if add {
                    model.insert((start, end), number);
                } else {
                    model.remove(&(start, end));
                }
                for key in 0..90u8 {
                    let mut found = Vec::new();
                    ranges.visit(&[key], &mut |value| found.push(*value));
                    let holds = |(start, end): &(Bytes, RangeEnd)| start[0] <= key && end.is_after(&[key]);
                    let wanted: Vec<usize> =
                        model.iter().filter(|(range, _)| holds(range)).map(|(_, value)| *value).collect();
                    prop_assert_eq!(found, wanted);
                }
            }
            prop_assert_eq!(ranges.is_empty(), model.is_empty());
        }
    }

    #[test]
    fn stays_flat_when_starts_are_sorted() {
        let mut ranges = IntervalTree::default();
        for start in 0..20_000u32 {
            let start = start.to_be_bytes().to_vec();
            ranges.insert(start.clone().into(), RangeEnd::At([start, vec![0]].concat().into()), ());
        }
        assert!(depth(&ranges.root) < 64, "{}", depth(&ranges.root));
    }
}
