//! The counters of access control.

use std::io;

use roost_machine::kv::{Read, Txn};

use crate::pb::store;
use crate::state::engine::tables::ACCESS_TOTALS;

pub(super) fn get(read: &dyn Read) -> io::Result<store::AccessTotals> {
    ACCESS_TOTALS.get_or_default(read, &())
}

/// Updates the counters. `edit` returns `None` on overflow or underflow, which is reported as corruption.
pub(super) fn update(txn: &mut Txn<'_>, edit: impl FnOnce(&mut store::AccessTotals) -> Option<()>) -> io::Result<()> {
    let mut totals = ACCESS_TOTALS.require(txn, &())?;
    let out_of_range = || ACCESS_TOTALS.corrupt(&ACCESS_TOTALS.key(&()), "a count would leave its range");
    edit(&mut totals).ok_or_else(out_of_range)?;
    ACCESS_TOTALS.put(txn, &(), &totals);
    Ok(())
}
