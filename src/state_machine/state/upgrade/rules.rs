//! The changes in the results of commands, by the apply version that brought them.

use std::io;

use roost_machine::injected_bug;
use roost_machine::kv::Read;

/// How commands behave at one apply version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    version: u32,
}

impl Rules {
    pub fn at(version: u32) -> Rules {
        Rules { version }
    }

    /// Returns the rules of the version that the cluster has reached.
    pub fn stored_in(read: &dyn Read) -> io::Result<Rules> {
        roost_machine::system::apply_version(read).map(Rules::at)
    }
}

/// Whether an injected bug brings back the behavior from before a rule.
fn is_switched_off(rule: &str) -> bool {
    match rule {
        "snapshots_are_cuts" | "closes_dropped_collections" => injected_bug::is_active("copy-without-flush"),
        "compactions_take_turns" => injected_bug::is_active("starve-sorts"),
        _ => false,
    }
}

/// Makes a method of each name, which is true from that version on.
macro_rules! rules {
    ($($since:literal => { $($(#[$doc:meta])+ $rule:ident,)* })+) => {
        impl Rules {
            $($($(#[$doc])+
            pub fn $rule(self) -> bool {
                self.version >= $since && !is_switched_off(stringify!($rule))
            })*)+
        }
    };
}

rules! {
    9 => {
        /// The id counter is seeded from the clock.
        ids_follow_clock,
        /// Changes are recorded in the event journal.
        writes_journal,
        /// A rejection contains full names, as Milvus' errors do.
        rejections_have_full_names,
        /// The properties for replicas, resource groups and `preload` change loads.
        properties_change_loads,
        /// A resource group records when it was created.
        records_group_creation,
        /// The drop of a resource group is validated in the same order as in Milvus.
        group_drop_checks_replicas_first,
        /// A renamed grant is written under its new key before its old row is deleted.
        writes_renamed_grant_first,
        /// The property `database.max.collections` may be negative, as in Milvus.
        collection_limits_may_be_negative,
        /// A partition's name may have leading or trailing whitespace, as in Milvus.
        partition_names_may_be_padded,
        /// A new partition is loaded even if its collection is only partially loaded, as in Milvus.
        loads_new_partitions,
        /// The key of a property may be empty, as in Milvus.
        property_keys_may_be_empty,
        /// A repeated CreateIndex that has a mutable parameter differs from the existing index, as in Milvus.
        compares_mutable_index_params,
        /// The errors about indexes have the texts and the order of Milvus 2.6.20.
        index_errors_match_milvus,
        /// Ties between equally used pchannels are broken by name, as in Milvus: "10" precedes "2".
        orders_pchannels_by_name,
        /// A repeated CreateCollection ignores the dynamic field's nullability.
        repeated_create_ignores_dynamic_field,
        /// CreateCollection checks the limits before it looks up the name.
        checks_limits_before_name,
        /// AlterField is as lenient as Milvus, and its errors quote the collection's name from the request.
        checks_field_params_as_milvus,
        /// A collection records the user who created it, and counts against their limit.
        records_creators,
        /// The catalog records the positions that the WALs return.
        records_wal_positions,
        /// WAL messages have every field of a schema that nodes read.
        sends_full_schemas,
        /// AlterCollection messages have the update masks and cache expirations that secondary clusters expect.
        alter_messages_suit_secondaries,
        /// A drop is announced if a node may know the collection from the list that it fetches when it opens a WAL.
        drop_reaches_fetched_collections,
        /// A force promote completes only once nodes have consumed it, as in Milvus.
        promotion_waits_for_nodes,
        /// A drop of a collection or a partition drops its segments too.
        has_segments,
    }
    10 => {
        /// A release of garbage collection depends on the last scan, and leaves foreign files foreign.
        gc_tracks_ownership,
        /// The row of a garbage collection run is kept until the run has ended.
        gc_keeps_open_runs,
        /// The end of a garbage collection run records its success, or that its scan must be repeated.
        gc_records_completion,
        /// The journal has the changes of settings.
        journal_has_settings,
        /// The cluster's first id is recorded, by which garbage collection tells foreign files.
        records_first_id,
        /// An update that moves all quota to an empty resource group moves the nodes together.
        detects_group_renames,
        /// Each node deletes compacted etcd history by itself, and `ReclaimHistory` does nothing.
        sweeps_history_locally,
        /// A feature of Milvus 3.0 is rejected while older nodes run, and its first use is recorded.
        gates_milvus3_features,
        /// Schemas follow the rules of Milvus 3.0 once all nodes run it.
        has_milvus3_dialect,
        /// A schema records the file resources that its analyzers use. A drop keeps them until nodes have consumed it.
        binds_file_resources,
        /// A drop retains its collection for an undrop.
        retains_dropped_collections,
        /// A collection's WAL messages have no copy in the control channel.
        sends_only_to_shards,
        /// A streaming node's reports are rejected until it has confirmed its pchannel assignment.
        reports_need_confirmed_owner,
        /// Segments of Storage V3 are tracked, and kept even if no binlog counts their rows.
        tracks_v3_segments,
        /// A segment's files keep the formats of their groups, and the expiry quantiles.
        stores_formats_and_quantiles,
        /// The start position of a collection or segment may have Woodpecker's empty message id.
        starts_may_have_empty_ids,
        /// A segment with indexes cannot return to an earlier state.
        indexed_segments_stay_flushed,
        /// The output of a clustering compaction is recorded until its statistics are written.
        records_clusterings,
        /// A manual merge is queued behind L0 compactions.
        queues_manual_merges,
        /// The vectors in a segment's files are counted, to decide whether it gets an index.
        counts_vectors,
        /// `enable_match` is read as data nodes read it.
        parses_enable_match_as_nodes,
        /// Each attempt of an import task has its own id.
        import_attempts_have_own_ids,
        /// A finished import task records the rows that were written, instead of those that were scanned.
        imports_count_written_rows,
    }
    11 => {
        /// A clone of the cluster replaces any other hold of garbage collection, and ends the series of backups.
        clone_overrides_gc_holds,
        /// A backup of any series of the family can be kept, and its start is never in the future.
        keeps_backups_of_family,
        /// A collection snapshot assumes a pending truncation if there are too many broadcasts to scan.
        snapshots_assume_unscanned_truncations,
        /// A rejection's message is stored beside its row, outside the state hash.
        stores_wording_apart,
        /// Large forward jumps of the clock are recorded.
        records_clock_leaps,
        /// After a restore, the ids that the time since the backup stands for are skipped.
        ids_skip_time_since_backup,
        /// A load request records what it waits for: new replicas, or the whole collection.
        records_awaited_loads,
        /// A request that adds partitions sets `requested_ts`, until `records_requested_partitions` replaces that.
        stamps_load_requests,
        /// A first load is rejected while deletes are being imported.
        first_load_waits_for_l0_import,
        /// A grant that is migrated from Milvus remembers the objects that its grantors named.
        stores_grant_origins,
        /// The decoded sizes of schemas, index definitions and resource groups are limited.
        limits_decoded_sizes,
        /// AlterField finds struct fields and their members.
        alters_struct_fields,
        /// Only a truncation that is still pending at the drop excludes segments from an undrop.
        undrop_ignores_finished_truncations,
        /// The catalog's messages for the control channel are notices, which take no locks.
        notices_take_no_locks,
        /// No WAL message overtakes a backfilled CreateCollection.
        backfills_creation_first,
        /// The broadcast of a rename locks its two names instead of whole databases, and is never cancelled.
        renames_lock_names,
        /// A collection's start position may precede its CreateCollection message.
        start_may_precede_creation,
        /// An event is emitted once every WAL has a CreatePartition message.
        reports_announced_partitions,
        /// Every duplicate AlterCollection message advances the collection's timestamp.
        duplicate_acks_advance_timestamp,
        /// After a restore, nodes may report WAL messages that are newer than the backup.
        expects_replayed_messages,
        /// A manual L0 compaction is queued behind merges.
        queues_manual_l0_compactions,
        /// A manual compaction completes only after all earlier compactions.
        manual_compactions_await_earlier_ones,
        /// Segments that were migrated from Milvus are targets of all deletes, whatever their positions.
        distrusts_migrated_positions,
        /// A task's attempt records the row expiry (TTL) rule that it uses.
        attempts_record_expiry_rule,
        /// An import fails instead of completing during an unfinished truncation.
        pending_truncations_fail_imports,
        /// Woodpecker's keys under Milvus' root path are detected under any prefix, not only the default one.
        finds_wals_under_any_prefix,
    }
    12 => {
        /// A migration accepts Milvus' collection snapshots.
        migrates_snapshots,
        /// The journal has no event for the delivery of a collection's broadcast.
        journal_omits_deliveries,
        /// A load request records the partitions that it adds, so that it can be aborted.
        records_requested_partitions,
        /// A segment may lack the output of a function, and gets it by a compaction.
        backfills_functions,
        /// An undrop avoids the WALs that have vchannels from after the restored backup.
        undrop_avoids_orphans,
        /// An acknowledgement marks its broadcast task as begun.
        ack_begins_broadcast,
        /// A pchannel's first term after a restore is derived from the clock.
        restored_terms_follow_clock,
        /// A quarantine begins when Roost takes over from Milvus.
        quarantines_after_handover,
        /// The checkpoint counts as the earliest row timestamp of a segment without positions.
        checkpoints_bound_unsaved_rows,
        /// Tasks and imports write segments of Storage V3, and move their manifest pointers. Snapshots include them.
        supports_storage_v3,
    }
    13 => {
        /// A collection snapshot is a cut in time.
        snapshots_are_cuts,
        /// A backup records how far it has flushed each vchannel, and which collections it has not flushed.
        backups_record_cuts,
        /// The removals of access after a backup are recorded, so that its restore revives none.
        records_access_removals,
        /// A migrated user can keep the password that it had in Roost.
        migration_keeps_passwords,
        /// The result of a verification is stored with its backup.
        records_backup_verifications,
        /// The journal names the database in a collection's events.
        journal_names_databases,
        /// Imports, releases of partitions and truncations stay on record until all delegators in use have them.
        records_unserved_changes,
        /// The property `database.max.collections` cannot raise the operator's limit.
        properties_only_lower_limits,
        /// A dropped database takes its grants along.
        drops_grants_with_database,
        /// A drop flushes its collection, and waits for the last writes.
        closes_dropped_collections,
        /// Proxies do not see the output of an added function during its backfill.
        hides_outputs_during_backfill,
        /// The features in use are derived from the collections and segments that come from elsewhere.
        derives_used_features,
        /// Sorts and automatic merges take turns with L0 compactions.
        compactions_take_turns,
        /// A collection records which kinds of import it has had.
        records_import_kinds,
        /// All nodes add a token to a permitted import of binlogs, and accept it.
        binlog_imports_have_tokens,
        /// A restored cluster's first entry skips to revisions that follow from its time.
        revisions_skip_time_since_backup,
        /// The changes of a key point to each other, and only a few are indexed.
        chains_versions,
        /// Changes record what they overwrite, so that a collection can be restored to a moment.
        keeps_history,
    }
}
