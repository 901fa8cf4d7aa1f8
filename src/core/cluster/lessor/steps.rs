//! Limits how much one command of the lessor deletes. The state machine limits the number of keys per command, but the
//! bytes of keys only per lease. Many leases with long keys would exceed a node's memory.

use std::io;

use roost_raft::kv::Read;

use crate::state::keyspace;

/// Number of keys read at once: 24 MiB if all have the maximum length.
const KEYS_PAGE: usize = 16;

/// Returns how many of `leases`, counted from the first, stay within `keys_max` keys and `bytes_max` bytes of keys in
/// total. The first lease always counts.
pub(super) fn fitting(read: &dyn Read, leases: &[i64], keys_max: usize, bytes_max: usize) -> io::Result<usize> {
    let (mut keys, mut bytes) = (0, 0);
    for (place, id) in leases.iter().enumerate() {
        let mut after: Option<Vec<u8>> = None;
        loop {
            let page = keyspace::lease_keys(read, *id, after.as_deref(), KEYS_PAGE)?;
            keys += page.len();
            bytes += page.iter().map(Vec::len).sum::<usize>();
            if keys > keys_max || bytes > bytes_max {
                return Ok(place.max(1));
            }
            match page.into_iter().nth(KEYS_PAGE - 1) {
                Some(last) => after = Some(last),
                None => break,
            }
        }
    }
    Ok(leases.len())
}
