//! Finds what the restore of a state snapshot would lose or revive. Unlike a backup, such a file has flushed nothing,
//! keeps no files in the object store, and may be older than the recorded removals of access.

use std::io;
use std::path::{Path, PathBuf};

use roost_cluster::backup_store::{self, BackupStore, ReadError, ScratchDir, StateFiles};
use roost_config::Config;
use roost_raft::kv::Read;
use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::store::{AccessRemoval, Backup};
use roost_state_machine::state::View;
use roost_state_machine::state::access::operator;
use roost_state_machine::state::cluster::backup::{self, parse_name};
use roost_state_machine::state::engine::tables::SEGMENTS;

use super::expiry;

const OLD_ACCESS: &str = "users, grants, passwords and operators that were removed after it would come back, because \
                          backup.url has no older backup with their removals";

/// Returns the removals of access after the snapshot at `index`, or `None` if `backup.url` has not kept them.
pub(super) async fn later_removals(
    config: &Config,
    file: &Path,
    index: u64,
) -> Result<Option<Vec<AccessRemoval>>, String> {
    if config.backup.url().is_none() {
        return Ok(None);
    }
    let read = || {
        let rows = expiry::read_leading_rows(file)?;
        let saved_ms = View::new(&rows).clock_ms()?;
        io::Result::Ok((backup::registry(&rows)?.series, saved_ms))
    };
    let (series, saved_ms) = read().map_err(|error| error.to_string())?;
    let store = BackupStore::open(config).await?;
    // Removals are recorded and kept for as long as an older backup is.
    let is_older =
        |row: &Backup| row.begun_ms <= saved_ms && parse_name(&row.name).is_some_and(|(tag, _)| tag == series);
    let Some(older) = store.backups().await?.0.into_iter().find(is_older) else { return Ok(None) };
    store.removals_after(&Backup { index, ended_ms: saved_ms, ..older }).await.map(Some)
}

/// Returns a sentence for each risk. `has_removals` says whether [`later_removals`] has found their record.
pub(super) async fn find(config: Option<&Config>, file: &Path, scratch: ScratchDir, has_removals: bool) -> Vec<String> {
    let is_expired = expiry::is_expired(file);
    let dir = scratch.spill_dir();
    match backup_store::read_restored(file.to_owned(), scratch, move |read| Content::read(read, dir)).await {
        Ok(content) => content.risks(config, is_expired, has_removals).await,
        Err(reason) => vec![format!("it cannot be checked: {reason}")],
    }
}

struct Content {
    /// Whether it has an operator, or a user besides root.
    has_accounts: bool,
    records_removals: bool,
    unflushed_segments: u64,
    files: StateFiles,
}

impl Content {
    fn read(read: &dyn Read, spill_dir: PathBuf) -> io::Result<Self> {
        let view = View::new(read);
        let mut unflushed_segments = 0;
        SEGMENTS.for_each(read, &(), |_, row| {
            let is_open = matches!(row.state(), SegmentState::Growing | SegmentState::Sealed | SegmentState::Flushing);
            unflushed_segments += u64::from(is_open);
        })?;
        Ok(Content {
            has_accounts: view.access().users(None, 2)?.len() > 1 || !operator::all(read)?.is_empty(),
            records_removals: view.rules()?.records_access_removals(),
            unflushed_segments,
            files: StateFiles::collect(read, spill_dir)?,
        })
    }

    async fn risks(self, config: Option<&Config>, is_expired: bool, has_removals: bool) -> Vec<String> {
        let mut risks = Vec::new();
        let checks_users = config.is_some_and(|config| config.security.authorization_enabled);
        let knows_removals = has_removals && self.records_removals;
        if (self.has_accounts || checks_users) && !knows_removals {
            risks.push(OLD_ACCESS.to_owned());
        }
        if self.unflushed_segments > 0 {
            let count = self.unflushed_segments;
            risks.push(format!("{count} segments were not flushed, so a collection that was dropped since lacks rows"));
        }
        if self.files.is_empty() {
            return risks;
        }
        let missing = match config {
            Some(config) => self.files.verify(config).await.map(|report| report.missing_files),
            None => Err(ReadError::Inconclusive("that needs --config".to_owned())),
        };
        match missing {
            Ok(0) => {}
            Ok(count) => risks.push(format!("the object store lacks {count} of its files")),
            Err(reason) if is_expired => risks.push(format!("it has expired, and its files are not checked: {reason}")),
            Err(_) => {}
        }
        risks
    }
}

#[cfg(test)]
mod tests {
    use roost_config::StorageKind;
    use roost_raft::kv::{MemTables, Txn};
    use roost_state_machine::pb::data::{Binlog, FieldBinlog};
    use roost_state_machine::pb::store;
    use roost_state_machine::state::data::segment;

    use super::*;

    /// The content of a snapshot with one segment, which has one file.
    fn content(state: SegmentState) -> Content {
        let binlogs = vec![FieldBinlog { binlogs: vec![Binlog::default()], ..Default::default() }];
        let files = store::SegmentFiles { binlogs, ..Default::default() };
        let row = store::Segment { id: 1, state: state.into(), ..Default::default() };
        let tables = MemTables::default();
        let mut txn = Txn::new(&tables);
        segment::insert(&mut txn, &row, &files, &[]).unwrap();
        Content::read(&txn, std::env::temp_dir()).unwrap()
    }

    #[tokio::test]
    async fn unflushed_segments_and_files_that_may_be_gone_are_risks() {
        let empty_store = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.object_storage.kind = StorageKind::Local;
        config.object_storage.root_path = empty_store.path().display().to_string();
        assert!(content(SegmentState::Flushed).risks(None, false, false).await.is_empty());
        for (state, config, is_expired, expected) in [
            (SegmentState::Growing, None, false, "1 segments were not flushed"),
            (SegmentState::Flushed, None, true, "it has expired"),
            (SegmentState::Flushed, Some(&config), false, "lacks 1 of its files"),
        ] {
            let risks = content(state).risks(config, is_expired, false).await;
            assert!(risks.len() == 1 && risks[0].contains(expected), "{risks:?}");
        }
    }
}
