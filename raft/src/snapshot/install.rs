//! Replaces the whole state with a snapshot. A crash at any point leaves either the old state or the new one.
//!
//! First the file is verified and made durable. Then a synced marker in `Space::META` records that the file is being
//! installed. The rows are cleared and written in batches. The last batch writes the position and removes the marker.
//! If a node finds the marker when it starts, it repeats the installation from the file.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write};
use std::path::Path;

use super::{SPACES, SnapshotData, SnapshotFile, SnapshotReader};
use crate::apply::AppliedPosition;
use crate::failpoint;
use crate::kv::{Batch, Space};
use crate::record;
use crate::storage::engine::Engine;

const INSTALLING_KEY: &[u8] = b"installing";
const INSTALL_FILE: &str = "installing.snapshot";

/// Moves `data` to `dir` as a verified, durable file for [`install`].
pub fn stage(data: SnapshotData, dir: &Path) -> io::Result<SnapshotFile> {
    let path = dir.join(INSTALL_FILE);
    std::fs::create_dir_all(dir)?;
    if let SnapshotData::File(file) = &data {
        std::fs::rename(&file.path, &path)?;
    } else {
        let mut out = BufWriter::new(File::create(&path)?);
        data.write_to(&mut out)?;
        out.flush()?;
    }
    File::open(&path)?.sync_all()?;
    File::open(dir)?.sync_all()?;
    SnapshotFile::verify(&path)
}

/// Replaces all replicated rows with those of `file`, then removes the file.
pub fn install(engine: &dyn Engine, file: &SnapshotFile) -> io::Result<()> {
    let mut batch = Batch::default();
    batch.put(Space::META, INSTALLING_KEY, record::encode(&file.header.last_log_id)?);
    engine.write(batch)?;
    engine.sync()?;
    failpoint::point("install.marked");
    replace_rows(engine, file)
}

/// Finishes an installation that a crash interrupted.
pub fn resume_install(engine: &dyn Engine, dir: &Path) -> io::Result<()> {
    if engine.get(Space::META, INSTALLING_KEY)?.is_none() {
        return Ok(());
    }
    let file = SnapshotFile::verify(&dir.join(INSTALL_FILE)).map_err(|error| {
        let reason = format!(
            "a snapshot was being installed when this node died, and its file cannot be used ({error}). Start this \
             node on an empty directory under a new node id and run `roostctl member replace`"
        );
        io::Error::new(error.kind(), reason)
    })?;
    tracing::info!(last_log_id = ?file.header.last_log_id, "resuming the installation of a snapshot");
    replace_rows(engine, &file)
}

fn replace_rows(engine: &dyn Engine, file: &SnapshotFile) -> io::Result<()> {
    let mut batch = Batch::default();
    for space in SPACES.iter().filter(|space| **space != Space::SYSTEM) {
        batch.clear_all(*space);
    }
    engine.write_unlogged(batch)?;
    failpoint::point("install.cleared");
    // The few system rows identify the members and are read constantly, so the last batch replaces them atomically.
    let mut last_batch = Batch::default();
    last_batch.clear_all(Space::SYSTEM);
    let mut reader = SnapshotReader::open(BufReader::new(File::open(&file.path)?))?;
    while let Some(rows) = reader.next_chunk()? {
        let mut batch = Batch::default();
        for (space, key, value) in rows {
            let batch = if space == Space::SYSTEM { &mut last_batch } else { &mut batch };
            batch.put(space, key, value);
        }
        engine.write_unlogged(batch)?;
        failpoint::point("install.chunk");
    }
    let header = &file.header;
    let position =
        AppliedPosition { applied: header.last_log_id, membership: header.membership.clone(), hash: header.hash };
    position.put(&mut last_batch)?;
    last_batch.delete(Space::META, INSTALLING_KEY);
    engine.write_unlogged(last_batch)?;
    failpoint::point("install.written");
    // The file is the only copy until the rows are durable.
    engine.flush()?;
    failpoint::point("install.synced");
    std::fs::remove_file(&file.path)
}
