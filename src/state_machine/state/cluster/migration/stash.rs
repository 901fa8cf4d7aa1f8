//! Stashes the rows that operators may have changed in the empty cluster, such as the root password, during a migration
//! from Milvus. An abort restores them.

use std::io;
use std::ops::ControlFlow;

use prost::Message;
use roost_machine::kv::{Read, Space, Txn};

use crate::pb::migration::FormerRow;
use crate::pb::store::{AccessTotals, User};
use crate::state::engine::tables::{
    ACCESS_TOTALS, DATABASES, GROUP_DATABASES, REPLACED_ROWS, RESOURCE_GROUPS, ROLE_CUTS, USERS,
};

/// Copies the access control tables (`USERS` to `ROLE_CUTS`), the default database and the default resource group.
pub(super) fn save(txn: &mut Txn<'_>) -> io::Result<()> {
    let mut rows = Vec::new();
    for tag in (USERS.tag()..=ROLE_CUTS.tag()).chain([DATABASES.tag(), GROUP_DATABASES.tag(), RESOURCE_GROUPS.tag()]) {
        txn.scan_prefix(Space::STATE, &[tag], &mut |key, row| {
            rows.push((key.to_vec(), FormerRow { row: row.to_vec() }));
            Ok(ControlFlow::Continue(()))
        })?;
    }
    for (key, row) in &rows {
        REPLACED_ROWS.put(txn, key, row);
    }
    Ok(())
}

pub(super) fn user(read: &dyn Read, name: &String) -> io::Result<Option<User>> {
    let former = REPLACED_ROWS.get(read, &USERS.key(name))?;
    Ok(former.map(|former| User::decode(former.row.as_slice())).transpose()?)
}

/// Moves the stashed rows back into the cleared tables.
pub(super) fn restore(txn: &mut Txn<'_>) -> io::Result<()> {
    let generation = ACCESS_TOTALS.get_or_default(txn, &())?.generation;
    for (key, FormerRow { row }) in REPLACED_ROWS.page(txn, &(), None, usize::MAX)? {
        REPLACED_ROWS.delete(txn, &key);
        txn.put(Space::STATE, key, row);
    }
    // Keep the current password generation counter, so that no two passwords get the same number.
    let totals = ACCESS_TOTALS.get_or_default(txn, &())?;
    ACCESS_TOTALS.put(txn, &(), &AccessTotals { generation, ..totals });
    Ok(())
}

pub(super) fn discard(txn: &mut Txn<'_>) -> io::Result<()> {
    for (key, _) in REPLACED_ROWS.page(txn, &(), None, usize::MAX)? {
        REPLACED_ROWS.delete(txn, &key);
    }
    Ok(())
}
