//! Resolves a collection's row TTL, for both compaction planning and requests to data nodes.

use std::io;

use roost_config::CompactionConfig;
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::worker;

/// Returns `None` or 0 if rows never expire, or if a TTL field sets the expiry per row.
pub(crate) fn ttl_ms(view: &View<'_>, row: &store::Collection, settings: &CompactionConfig) -> io::Result<Option<u64>> {
    Ok(match row.ttl_seconds() {
        Some(seconds) => seconds.parse::<u64>().ok().map(|seconds| seconds.saturating_mul(1000)),
        None if row.ttl_field().is_some() => None,
        // The default came from Milvus 2.6's `common.entityExpiration`, which Milvus 3.0 ignores.
        None if settings.ttl_from_milvus_2_6 && worker::has_milvus3(view.as_ref())? => None,
        None => Some(settings.default_ttl_ms).filter(|ttl_ms| *ttl_ms > 0),
    })
}

#[cfg(test)]
mod tests {
    use roost_raft::kv::{MemTables, Txn};
    use roost_state_machine::state::catalog::param_key::{TTL_FIELD, TTL_SECONDS};
    use roost_state_machine::state::engine::tables::FIRST_USES;

    use super::*;

    #[test]
    fn properties_override_the_default_and_the_2_6_default_is_ignored_on_3_0() {
        let tables = MemTables::default();
        let mut txn = Txn::new(&tables);
        let ttl = |txn: &Txn<'_>, key: &str, value: &str, ttl_from_milvus_2_6| {
            let properties = vec![store::Property { key: key.into(), value: value.into() }];
            let settings =
                CompactionConfig { default_ttl_ms: 60_000, ttl_from_milvus_2_6, ..CompactionConfig::default() };
            ttl_ms(&View::new(txn), &store::Collection { properties, ..Default::default() }, &settings).unwrap()
        };
        assert_eq!(ttl(&txn, "other", "", true), Some(60_000));
        assert_eq!(ttl(&txn, TTL_SECONDS, "5", true), Some(5000));
        assert_eq!((ttl(&txn, TTL_SECONDS, "-1", true), ttl(&txn, TTL_FIELD, "until", true)), (None, None));
        FIRST_USES.put(&mut txn, &"a feature".to_owned(), &store::FirstUse::default());
        assert_eq!((ttl(&txn, "other", "", true), ttl(&txn, "other", "", false)), (None, Some(60_000)));
    }
}
