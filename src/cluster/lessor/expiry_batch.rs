//! Limits how much one lease expiry command deletes. The state machine limits the number of keys per command, but
//! limits key bytes only per lease, so many leases with long keys could exhaust a node's memory.

use std::io;

use roost_raft::kv::Read;
use roost_state_machine::state::keyspace;

/// Number of keys read at once: 24 MiB if all have the maximum length.
const PAGE_SIZE: usize = 16;

/// Returns the length of the longest prefix of `leases` whose keys stay within `keys_max` and `bytes_max` in total. The
/// first lease is always included.
pub(super) fn batch_len(read: &dyn Read, leases: &[i64], keys_max: usize, bytes_max: usize) -> io::Result<usize> {
    let mut keys = 0;
    let mut bytes = 0;
    for (index, id) in leases.iter().enumerate() {
        let mut after: Option<Vec<u8>> = None;
        loop {
            let page = keyspace::lease_keys(read, *id, after.as_deref(), PAGE_SIZE)?;
            keys += page.len();
            bytes += page.iter().map(Vec::len).sum::<usize>();
            if keys > keys_max || bytes > bytes_max {
                return Ok(index.max(1));
            }
            match page.into_iter().nth(PAGE_SIZE - 1) {
                Some(last) => after = Some(last),
                None => break,
            }
        }
    }
    Ok(leases.len())
}
