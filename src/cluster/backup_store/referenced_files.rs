//! Checks that the files referenced by a backup exist. There may be millions, so their names are spilled to disk.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use std::path::PathBuf;

use futures::{StreamExt, TryStreamExt};
use roost_platform::objects::{FileChecklist, StorageClient};

use super::run_blocking;

const EXAMPLES_MAX: usize = 10;
const BATCH_SIZE: usize = 1000;

pub(super) struct ReferencedFiles {
    checklist: FileChecklist,
    /// One name per line. The checklist stores only their hashes.
    names: BufWriter<File>,
    /// The distinct first path components of the names.
    prefixes: BTreeSet<String>,
}

impl ReferencedFiles {
    /// The temporary files are created in `dir`.
    pub(super) fn new(dir: PathBuf) -> io::Result<Self> {
        let names = BufWriter::new(tempfile::tempfile_in(&dir)?);
        Ok(ReferencedFiles { checklist: FileChecklist::new(dir), names, prefixes: BTreeSet::new() })
    }

    pub(super) fn add(&mut self, name: &str) -> io::Result<()> {
        self.prefixes.extend(name.split('/').next().map(str::to_owned));
        self.checklist.add_expected(name)?;
        writeln!(self.names, "{name}")
    }

    /// Returns the number of missing files and the first few names. Listing whole prefixes takes a thousandth of the
    /// requests needed to check each file.
    pub(super) async fn find_missing(mut self, store: &StorageClient) -> Result<(u64, Vec<String>), String> {
        for prefix in std::mem::take(&mut self.prefixes) {
            let mut listing = store.scan(&prefix).try_chunks(BATCH_SIZE);
            while let Some(files) = listing.next().await {
                let files = files.map_err(|error| format!("cannot list {prefix}: {}", store.format_error(&error.1)))?;
                let names: Vec<String> =
                    files.iter().filter_map(|file| store.relative_path(&file.location)).map(str::to_owned).collect();
                self = run_blocking(move || self.mark_listed(&names)).await?;
            }
        }
        run_blocking(move || self.into_missing()).await
    }

    fn mark_listed(mut self, listed: &[String]) -> io::Result<Self> {
        listed.iter().try_for_each(|name| self.checklist.add_listed(name))?;
        Ok(self)
    }

    fn into_missing(mut self) -> io::Result<(u64, Vec<String>)> {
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
    use roost_platform::objects::testing::with_every_store;

    use super::*;

    #[tokio::test]
    async fn missing_files_are_counted_and_named_in_every_store() {
        with_every_store(async |bucket| {
            let names: Vec<String> = (10..30).map(|log| format!("folder{}/{log}", log % 2)).collect();
            let mut files = ReferencedFiles::new(std::env::temp_dir()).unwrap();
            for name in &names {
                files.add(name).unwrap();
            }
            bucket.add(&names[..8]);
            let missing = files.find_missing(&StorageClient::connect(&bucket.settings).await.unwrap()).await;
            assert_eq!(missing, Ok((12, names[8..18].to_vec())), "{:?}", bucket.quirk);
        })
        .await;
    }
}
