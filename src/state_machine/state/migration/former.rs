//! Keeps what operators may have changed in the empty cluster, such as the password of root, until the import ends. An
//! abort puts it back.

use std::io;
use std::ops::ControlFlow;

use roost_raft::kv::{Read, Space, Txn};

use crate::pb::migration::FormerRow;
use crate::pb::store::AccessTotals;
use crate::state::tables::{ACCESS_TOTALS, DATABASES, FORMER_ROWS, RESOURCE_GROUPS, ROLE_CUTS, USERS};

/// Copies the rows of access control, of the default database and of the default resource group.
pub(super) fn keep(txn: &mut Txn<'_>) -> io::Result<()> {
    let mut rows = Vec::new();
    for tag in (USERS.tag()..=ROLE_CUTS.tag()).chain([DATABASES.tag(), RESOURCE_GROUPS.tag()]) {
        txn.scan_prefix(Space::STATE, &[tag], &mut |key, row| {
            rows.push((key.to_vec(), FormerRow { row: row.to_vec() }));
            Ok(ControlFlow::Continue(()))
        })?;
    }
    rows.iter().for_each(|(key, row)| FORMER_ROWS.put(txn, key, row));
    Ok(())
}

/// Moves the copies into the emptied tables.
pub(super) fn put_back(txn: &mut Txn<'_>) -> io::Result<()> {
    let generation = ACCESS_TOTALS.get_or_default(txn, &())?.generation;
    for (key, FormerRow { row }) in FORMER_ROWS.page(txn, &(), None, usize::MAX)? {
        FORMER_ROWS.delete(txn, &key);
        txn.put(Space::STATE, key, row);
    }
    // No generation of a password is given twice.
    let totals = ACCESS_TOTALS.get_or_default(txn, &())?;
    ACCESS_TOTALS.put(txn, &(), &AccessTotals { generation, ..totals });
    Ok(())
}

pub(super) fn forget(txn: &mut Txn<'_>) -> io::Result<()> {
    let copies = FORMER_ROWS.page(txn, &(), None, usize::MAX)?;
    copies.iter().for_each(|(key, _)| FORMER_ROWS.delete(txn, key));
    Ok(())
}
