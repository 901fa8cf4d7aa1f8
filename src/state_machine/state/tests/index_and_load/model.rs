//! A simple and slow model of indexes and loads with ordered maps and sets. It lists every loaded partition.

use std::collections::{BTreeMap, BTreeSet};

/// Rejections are compared by their code.
pub type LoadModelResult<T> = Result<T, i32>;

#[derive(Clone, Debug, Default)]
pub struct LoadModel {
    pub partitions: BTreeMap<String, i64>,
    /// Field and metric, by name.
    pub indexes: BTreeMap<String, (i64, String)>,
    pub load: Option<Load>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Load {
    /// Whether the collection was loaded as a whole, which is stored in another form.
    pub whole: bool,
    pub partitions: BTreeSet<i64>,
    pub replicas: usize,
    pub fields: BTreeSet<i64>,
}

pub const VECTOR: i64 = 101;

impl LoadModel {
    /// Returns whether the index is new.
    pub fn create_index(&mut self, field: i64, name: &str, metric: &str) -> LoadModelResult<bool> {
        let of_field = self.indexes.iter().find(|(_, (of, _))| *of == field).map(|(name, _)| name.clone());
        let name = match (name, &of_field) {
            ("", Some(present)) => present.clone(),
            ("", None) => "vector".to_owned(),
            (name, _) => name.to_owned(),
        };
        match self.indexes.get(&name) {
            Some(present) if *present == (field, metric.to_owned()) => return Ok(false),
            Some(_) => return Err(1100),
            None if of_field.is_some() => return Err(1100),
            None => {}
        }
        self.indexes.insert(name, (field, metric.to_owned()));
        Ok(true)
    }

    /// Returns whether the index existed.
    pub fn drop_index(&mut self, name: &str) -> LoadModelResult<bool> {
        let named: Vec<String> = self.indexes.keys().filter(|key| name.is_empty() || *key == name).cloned().collect();
        if self.load.is_some() && named.iter().any(|name| self.indexes[name].0 == VECTOR) {
            return Err(1100);
        }
        match named.as_slice() {
            [] => Ok(false),
            [one] => {
                self.indexes.remove(one);
                Ok(true)
            }
            _ => Err(702),
        }
    }

    fn check_loadable(&self, fields: &BTreeSet<i64>) -> LoadModelResult<()> {
        if self.indexes.is_empty() {
            return Err(700);
        }
        let indexed = self.indexes.values().any(|(field, _)| *field == VECTOR);
        if fields.contains(&VECTOR) && !indexed { Err(1100) } else { Ok(()) }
    }

    /// Returns whether anything changed.
    pub fn load(&mut self, replicas: usize, fields: BTreeSet<i64>) -> LoadModelResult<bool> {
        self.check_loadable(&fields)?;
        let partitions = self.partitions.values().copied().collect();
        let new = Some(Load { whole: true, partitions, replicas, fields });
        let changed = self.load != new;
        self.load = new;
        Ok(changed)
    }

    pub fn load_partitions(
        &mut self,
        ids: &BTreeSet<i64>,
        replicas: usize,
        fields: BTreeSet<i64>,
    ) -> LoadModelResult<bool> {
        if ids.is_empty() {
            return Err(1100);
        }
        if self.load.as_ref().is_some_and(|load| load.replicas != replicas) {
            return Err(1100);
        }
        self.check_loadable(&fields)?;
        let old = self.load.clone();
        let (whole, mut partitions) =
            old.as_ref().map_or((false, BTreeSet::new()), |l| (l.whole, l.partitions.clone()));
        partitions.extend(ids);
        self.load = Some(Load { whole, partitions, replicas, fields });
        Ok(self.load != old)
    }

    pub fn release_partitions(&mut self, ids: &BTreeSet<i64>) -> LoadModelResult<bool> {
        if ids.is_empty() {
            return Err(1100);
        }
        let Some(load) = &mut self.load else { return Ok(false) };
        let before = load.partitions.len();
        load.partitions.retain(|id| !ids.contains(id));
        let changed = load.partitions.len() != before;
        if load.partitions.is_empty() {
            self.load = None;
        }
        Ok(changed)
    }

    pub fn create_partition(&mut self, name: &str, id: i64) {
        self.partitions.insert(name.to_owned(), id);
        if let Some(load) = &mut self.load {
            load.partitions.insert(id);
        }
    }

    pub fn drop_partition(&mut self, name: &str) -> LoadModelResult<()> {
        let Some(id) = self.partitions.get(name) else { return Ok(()) };
        if self.load.as_ref().is_some_and(|load| load.partitions.contains(id)) {
            return Err(1100);
        }
        self.partitions.remove(name);
        Ok(())
    }
}
