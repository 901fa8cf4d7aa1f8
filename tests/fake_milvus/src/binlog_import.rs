//! Reads the sources of an import of binlogs, as a data node does: by listing a directory, or through a manifest.

use roost_state_machine::pb::data::ImportRequest;
use roost_state_machine::state::catalog::system_field::FIRST_USER_ID;

use super::store::{Row, SimStore};
use super::v3::V3Segment;

fn option<'r>(request: &'r ImportRequest, key: &str) -> Option<&'r str> {
    request.options.iter().find(|option| option.key == key).map(|option| option.value.as_str())
}

pub fn is_of_deletes(request: &ImportRequest) -> bool {
    option(request, "l0_import") == Some("true")
}

/// Returns the rows or deletes up to the request's end time, or `None` if its files are not in the store.
pub fn read(store: &SimStore, request: &ImportRequest) -> Option<Result<Vec<Row>, String>> {
    let [file] = request.files.as_slice() else { return None };
    let [path] = file.paths.as_slice() else { return None };
    let is_binlog = option(request, "backup") == Some("true") || is_of_deletes(request);
    (is_binlog && store.strip_root(path).is_some() || option(request, "source_type").is_some())
        .then(|| read_until_end(store, request, path))
}

fn read_until_end(store: &SimStore, request: &ImportRequest, path: &str) -> Result<Vec<Row>, String> {
    if request.schema.iter().flat_map(|schema| &schema.fields).any(|field| field.field_id < FIRST_USER_ID) {
        return Err("the node adds the system fields a second time".to_owned());
    }
    let end_ts = option(request, "end_ts").map_or(Ok(u64::MAX), str::parse).map_err(|_| "parse end_ts failed")?;
    let version = option(request, "storage_version");
    let dir = store.strip_root(path).unwrap_or_default();
    let mut rows = match option(request, "source_type") {
        Some("snapshot") if version.is_none() && !is_of_deletes(request) => {
            V3Segment::open(store, path)?.ok_or("no StorageV3 manifest to import")?.rows()?
        }
        Some(other) => return Err(format!("source_type={other} does not go with the other options")),
        None if is_of_deletes(request) => read_dir(store, dir)?,
        None if version != Some("2") => return Err("no binlog for RowID field".to_owned()),
        // Each column group has all rows, and the first has their keys and timestamps.
        None if store.list(&format!("{dir}0")).is_empty() => return Err("no binlog for system fields".to_owned()),
        None => read_dir(store, &format!("{dir}0/"))?,
    };
    rows.retain(|row| row.time_tick <= end_ts);
    Ok(rows)
}

/// Reads every file, whether or not a segment lists it.
fn read_dir(store: &SimStore, dir: &str) -> Result<Vec<Row>, String> {
    let folder = dir.strip_suffix('/').ok_or_else(|| format!("the prefix {dir} also matches other segments"))?;
    let mut names = store.list(folder);
    names.sort();
    let files = names.iter().map(|name| store.read_rows(&format!("{dir}{name}")));
    Ok(files.collect::<Result<Vec<_>, _>>()?.concat())
}
