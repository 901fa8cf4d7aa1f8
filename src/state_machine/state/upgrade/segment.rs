//! What only the replay of old segment commands needs.

use crate::state::data::segment::EncodedFiles;

/// Clears the fields that are unknown before apply version 10, because all members must store identical rows.
pub(crate) fn clear_newer_fields(files: &mut EncodedFiles) {
    files.expiry_quantiles.clear();
    let lists = [&mut files.binlogs, &mut files.statslogs, &mut files.deltalogs, &mut files.bm25_logs];
    for group in lists.into_iter().flatten() {
        group.format.clear();
    }
}
