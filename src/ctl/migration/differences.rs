//! Compares the keys of an export with those that an etcd has of the cluster, in one pass over both.

use std::collections::VecDeque;

use roost_core::pb::etcd::kv::KeyValue;
use roost_migration::Keys;
use roost_migration::keys::{Pair, Pairs};
use roost_migration::source::SortedKeys;

use super::{of_file, prefixes};
use crate::etcd::pages::Pages;
use crate::etcd::store::Store;
use crate::exit::Failure;

/// How the etcd differs from the export. Values are those of the export.
pub enum Difference {
    Missing(Pair),
    Changed(Pair),
    Surplus(Vec<u8>),
}

impl Difference {
    pub fn key(&self) -> &[u8] {
        match self {
            Difference::Missing((key, _)) | Difference::Changed((key, _)) | Difference::Surplus(key) => key,
        }
    }
}

/// The caller may write the keys that it has received, because the etcd is read ahead of them.
pub struct Differences<'a> {
    exported: Pairs<'a>,
    /// The next key of the export, if it has been read.
    waiting: Option<Pair>,
    store: Store,
    /// One for each prefix that has not ended.
    readers: VecDeque<Pages>,
    page: VecDeque<KeyValue>,
}

impl<'a> Differences<'a> {
    pub fn new(store: Store, root_path: &str, keys: &'a SortedKeys) -> Self {
        let readers = prefixes(root_path).iter().map(|prefix| Pages::new(prefix.as_bytes(), None, 0)).collect();
        Differences { exported: keys.scan(b""), waiting: None, store, readers, page: VecDeque::new() }
    }

    /// Returns the differences in the order of their keys.
    pub async fn next(&mut self) -> Result<Option<Difference>, Failure> {
        loop {
            self.read_page().await?;
            let exported = match self.waiting.take() {
                Some(pair) => Some(pair),
                None => self.exported.next().transpose().map_err(of_file)?,
            };
            let Some(stored) = self.page.pop_front() else { return Ok(exported.map(Difference::Missing)) };
            match exported {
                Some(pair) if pair.0 < stored.key => {
                    self.page.push_front(stored);
                    return Ok(Some(Difference::Missing(pair)));
                }
                Some((key, value)) if key == stored.key => {
                    if value != stored.value {
                        return Ok(Some(Difference::Changed((key, value))));
                    }
                }
                later => {
                    self.waiting = later;
                    return Ok(Some(Difference::Surplus(stored.key)));
                }
            }
        }
    }

    /// Leaves the page empty only at the end.
    async fn read_page(&mut self) -> Result<(), Failure> {
        while self.page.is_empty()
            && let Some(reader) = self.readers.front_mut()
        {
            self.page = reader.next(&mut self.store).await?.into();
            if self.page.is_empty() {
                self.readers.pop_front();
            }
        }
        Ok(())
    }
}
