//! Which segments were compacted into which. Those that are connected are a *family*, and are translated together.

use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct Lineage {
    /// `(result, input)`.
    inputs: BTreeSet<(i64, i64)>,
    /// `(input, result)`.
    results: BTreeSet<(i64, i64)>,
}

impl Lineage {
    /// Returns the inputs that the segment had before.
    pub fn set_inputs(&mut self, result: i64, inputs: &[i64]) -> Vec<i64> {
        let before: Vec<i64> = neighbors(&self.inputs, result).collect();
        for input in &before {
            self.inputs.remove(&(result, *input));
            self.results.remove(&(*input, result));
        }
        for input in inputs {
            self.inputs.insert((result, *input));
            self.results.insert((*input, result));
        }
        before
    }

    /// Adds the segment's family to `seen`, and returns it. It is empty if `seen` had it already.
    pub fn family(&self, id: i64, seen: &mut BTreeSet<i64>) -> Vec<i64> {
        let mut family = Vec::new();
        let mut next = vec![id];
        while let Some(id) = next.pop() {
            if seen.insert(id) {
                family.push(id);
                next.extend(neighbors(&self.inputs, id).chain(neighbors(&self.results, id)));
            }
        }
        family
    }
}

fn neighbors(edges: &BTreeSet<(i64, i64)>, id: i64) -> impl Iterator<Item = i64> {
    edges.range((id, i64::MIN)..=(id, i64::MAX)).map(|(_, other)| *other)
}
