//! Looks for the files that a backup names. They may be millions, so their names wait on disk.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use std::path::PathBuf;

use futures::{StreamExt, TryStreamExt};

use super::blocking;
use crate::objects::{FileChecklist, Store};

const EXAMPLES_MAX: usize = 10;
const FILES_AT_ONCE: usize = 1000;

pub(super) struct NamedFiles {
    checklist: FileChecklist,
    /// One a line. The checklist has only their hashes.
    names: BufWriter<File>,
    /// The first parts of the names.
    folders: BTreeSet<String>,
}

impl NamedFiles {
    /// `folder` takes the temporary files.
    pub(super) fn new(folder: PathBuf) -> io::Result<Self> {
        let names = BufWriter::new(tempfile::tempfile_in(&folder)?);
        Ok(NamedFiles { checklist: FileChecklist::new(folder), names, folders: BTreeSet::new() })
    }

    pub(super) fn add(&mut self, name: &str) -> io::Result<()> {
        self.folders.extend(name.split('/').next().map(str::to_owned));
        self.checklist.expected(name)?;
        writeln!(self.names, "{name}")
    }

    /// Returns the number of missing files, and the first of them. It lists whole folders, which takes a thousandth of
    /// the requests of asking for each file.
    pub(super) async fn missing_in(mut self, store: &Store) -> Result<(u64, Vec<String>), String> {
        for folder in std::mem::take(&mut self.folders) {
            let mut listing = store.scan(&folder).try_chunks(FILES_AT_ONCE);
            while let Some(files) = listing.next().await {
                let files = files.map_err(|error| format!("cannot list {folder}: {}", store.explain(&error.1)))?;
                let names: Vec<String> =
                    files.iter().filter_map(|file| store.name(&file.location)).map(str::to_owned).collect();
                self = blocking(move || self.without(&names)).await?;
            }
        }
        blocking(move || self.unlisted()).await
    }

    fn without(mut self, listed: &[String]) -> io::Result<Self> {
        listed.iter().try_for_each(|name| self.checklist.listed(name))?;
        Ok(self)
    }

    fn unlisted(mut self) -> io::Result<(u64, Vec<String>)> {
        let mut names = BufReader::new(self.names.into_inner()?);
        names.rewind()?;
        for (line, name) in (0..).zip((&mut names).lines()) {
            self.checklist.query(&name?, line)?;
        }
        let mut first_lines = BTreeSet::new();
        let count = self.checklist.missing(|line| {
            first_lines.insert(line);
            if first_lines.len() > EXAMPLES_MAX {
                first_lines.pop_last();
            }
        })?;
        names.rewind()?;
        let examples = (0..).zip(names.lines()).filter(|(line, _)| first_lines.contains(line));
        Ok((count, examples.take(first_lines.len()).map(|(_, name)| name).collect::<io::Result<_>>()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::testing::with_every_store;

    #[tokio::test]
    async fn missing_files_are_counted_and_named_in_every_store() {
        with_every_store(async |bucket| {
            let names: Vec<String> = (10..30).map(|log| format!("folder{}/{log}", log % 2)).collect();
            let mut named = NamedFiles::new(std::env::temp_dir()).unwrap();
            names.iter().for_each(|name| named.add(name).unwrap());
            bucket.add(&names[..8]);
            let missing = named.missing_in(&Store::connect(&bucket.settings).await.unwrap()).await;
            assert_eq!(missing, Ok((12, names[8..18].to_vec())), "{:?}", bucket.habit);
        })
        .await;
    }
}
