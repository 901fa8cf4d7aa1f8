//! Which indexes query nodes get while one replaces another. A node takes one index and one definition for a field.
//!
//! A copy of a segment may have another vector index of the same succession at any time: after a cancellation, or
//! because its load crossed the last step. Such a copy is *outdated*. It answers correctly, so it serves until it has
//! been updated.

use std::ops::RangeInclusive;

use roost_state_machine::pb::index::IndexFilePathInfo;
use roost_state_machine::pb::store;

use super::node_data::{LoadedIndex, LoadedParts};
use super::target::TargetSegment;

/// What a target knows of the replacements of its collection's indexes.
#[derive(Clone, Debug, Default)]
pub struct Replacements {
    /// The replacements that wait for query nodes.
    pub switches: Vec<IndexSwitch>,
    pub successions: Vec<VectorSuccession>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexSwitch {
    pub old: i64,
    pub new: i64,
}

impl IndexSwitch {
    /// Whether a copy has switched. Milvus 2.6 drops a scalar index before it loads the next one, which may then fail.
    pub fn is_done(&self, parts: &LoadedParts, sealed: Option<&TargetSegment>) -> bool {
        let needs_new = sealed.is_some_and(|sealed| sealed.indexes.contains(&self.new));
        !parts.has_index(self.old) && (parts.has_index(self.new) || !needs_new)
    }
}

/// The indexes of a vector field that have replaced each other.
#[derive(Clone, Debug)]
pub struct VectorSuccession {
    pub field: i64,
    pub ids: RangeInclusive<i64>,
    /// The one that copies should have.
    pub served: i64,
}

impl Replacements {
    /// `indexes` includes the successors.
    pub fn new(indexes: &[store::Index], vector_fields: &[i64]) -> Self {
        let switch = |new: &store::Index| Some(IndexSwitch { old: new.replaces()?, new: new.id });
        let switches = indexes.iter().filter(|index| index.is_switching()).filter_map(switch).collect();
        let mut replacements = Replacements { switches, successions: Vec::new() };
        let succession = |&field: &i64| {
            let of_field = || indexes.iter().filter(move |index| index.field_id == field);
            let newest = of_field().filter_map(|index| index.succession).max_by_key(|row| row.last_id)?;
            let served = of_field().find(|index| replacements.is_served(index))?.id;
            Some(VectorSuccession { field, ids: newest.first_id..=newest.last_id, served })
        };
        replacements.successions = vector_fields.iter().filter_map(succession).collect();
        replacements
    }

    /// Whether query nodes get this index, and not its successor or the one that it is going to replace.
    pub fn is_served(&self, index: &store::Index) -> bool {
        match index.replaces() {
            Some(_) => index.is_switching(),
            None => self.switches.iter().all(|switch| switch.old != index.id),
        }
    }

    /// Keeps those of a segment's finished builds that are `served`, and an old one while its successor is missing.
    pub fn select_builds(&self, builds: &mut Vec<IndexFilePathInfo>, is_served: impl Fn(i64) -> bool) {
        let is_unbuilt = |switch: &&IndexSwitch| builds.iter().all(|build| build.index_id != switch.new);
        let stand_ins: Vec<i64> = self.switches.iter().filter(is_unbuilt).map(|switch| switch.old).collect();
        builds.retain(|build| is_served(build.index_id) || stand_ins.contains(&build.index_id));
    }

    /// Returns the id of the index that should take the place of a loaded vector index.
    pub fn replacement_of(&self, index: &LoadedIndex) -> Option<i64> {
        let succession = self.successions.iter().find(|succession| succession.field == index.field)?;
        (succession.ids.contains(&index.id) && index.id != succession.served).then_some(succession.served)
    }

    /// Returns the outdated vector indexes of a copy, each with the id of its replacement.
    pub fn outdated<'r>(&'r self, parts: &'r LoadedParts) -> impl Iterator<Item = (LoadedIndex, i64)> + 'r {
        parts.indexes.iter().filter_map(|index| Some((*index, self.replacement_of(index)?)))
    }

    pub fn is_outdated(&self, parts: &LoadedParts) -> bool {
        self.outdated(parts).next().is_some()
    }
}
