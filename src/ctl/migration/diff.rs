//! Compares the exported keys with the cluster's keys in the target etcd, in a single merge pass.

use std::collections::VecDeque;

use roost_migration::KvSource;
use roost_migration::keys::{KvIter, KvPair};
use roost_migration::source::SortedKeys;
use roost_migration::source::pages::PageReader;
use roost_state_machine::pb::etcd::kv::KeyValue;

use super::{file_error, prefixes};
use crate::etcd::client::EtcdClient;
use crate::exit::CtlError;

/// A key in which etcd differs from the export. The values are the exported ones.
pub enum KeyDiff {
    Missing(KvPair),
    Changed(KvPair),
    Extra(Vec<u8>),
}

impl KeyDiff {
    pub fn key(&self) -> &[u8] {
        match self {
            KeyDiff::Missing((key, _)) | KeyDiff::Changed((key, _)) | KeyDiff::Extra(key) => key,
        }
    }
}

/// Yields the differences in key order. The caller may write each yielded key, as the etcd scan has already passed it.
pub struct DiffScanner<'a> {
    exported: KvIter<'a>,
    /// The next key of the export, if it has been read.
    peeked: Option<KvPair>,
    client: EtcdClient,
    /// One reader for each prefix that is not exhausted yet.
    readers: VecDeque<PageReader>,
    page: VecDeque<KeyValue>,
}

impl<'a> DiffScanner<'a> {
    pub fn new(client: EtcdClient, root_path: &str, keys: &'a SortedKeys) -> Self {
        let readers = prefixes(root_path).iter().map(|prefix| PageReader::new(prefix.as_bytes(), None, 0)).collect();
        DiffScanner { exported: keys.scan(b""), peeked: None, client, readers, page: VecDeque::new() }
    }

    pub async fn next(&mut self) -> Result<Option<KeyDiff>, CtlError> {
        loop {
            self.read_page().await?;
            let exported = match self.peeked.take() {
                Some(pair) => Some(pair),
                None => self.exported.next().transpose().map_err(file_error)?,
            };
            let Some(stored) = self.page.pop_front() else { return Ok(exported.map(KeyDiff::Missing)) };
            match exported {
                Some(pair) if pair.0 < stored.key => {
                    self.page.push_front(stored);
                    return Ok(Some(KeyDiff::Missing(pair)));
                }
                Some((key, value)) if key == stored.key => {
                    if value != stored.value {
                        return Ok(Some(KeyDiff::Changed((key, value))));
                    }
                }
                later => {
                    self.peeked = later;
                    return Ok(Some(KeyDiff::Extra(stored.key)));
                }
            }
        }
    }

    /// Refills `page` if it is empty. It stays empty only when all readers are exhausted.
    async fn read_page(&mut self) -> Result<(), CtlError> {
        while self.page.is_empty()
            && let Some(reader) = self.readers.front_mut()
        {
            self.page = reader.next(&mut self.client).await?.unwrap_or_default().into();
            if self.page.is_empty() {
                self.readers.pop_front();
            }
        }
        Ok(())
    }
}
