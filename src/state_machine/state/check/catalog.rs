//! Consistency checks for databases, collections, partitions, aliases, indexes, loads and resource groups.

use std::collections::{BTreeMap, BTreeSet};

use super::checker::{Checker, count_rows, index_entry};
use crate::pb::store::{self, Collection, CollectionState, Reference};
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::*;
use crate::state::serving::load::allowed_groups;
use crate::state::{ChannelNames, DEFAULT_DATABASE_ID, DEFAULT_GROUP, closing};

pub(super) fn check(checker: &mut Checker<'_>) {
    check_names(checker);
    check_collections(checker);
    check_successors(checker);
    check_aliases(checker);
    check_totals(checker);
    check_channel_usage(checker);
    check_loads(checker);
    check_ceilings(checker);
}

fn is_created(collection: &Collection) -> bool {
    collection.state() == CollectionState::Created
}

fn check_names(checker: &mut Checker<'_>) {
    let name = |&id: &i64, row: store::Database| [(row.name, Reference { id })];
    checker.check_index((&DATABASES, &DATABASE_NAMES), name, |_, target| target.id);
    let name = |&id: &i64, row: Collection| is_created(&row).then_some(((row.database_id, row.name), Reference { id }));
    checker.check_index((&COLLECTIONS, &COLLECTION_NAMES), name, |_, target| target.id);
    for (index, want_created) in [(&DATABASE_COLLECTIONS, true), (&DROPPING, false)] {
        let entry =
            |id: &i64, row: Collection| (is_created(&row) == want_created).then(|| index_entry((row.database_id, *id)));
        checker.check_index((&COLLECTIONS, index), entry, |(_, id), _| *id);
    }
    let name = |&(collection, id): &(i64, i64), row: store::Partition| [((collection, row.name), Reference { id })];
    checker.check_index((&PARTITIONS, &PARTITION_NAMES), name, |(collection, _), target| (*collection, target.id));
}

fn check_collections(checker: &mut Checker<'_>) {
    checker.for_each(&COLLECTIONS, |row, id, collection| {
        row.require(collection.id == *id, "its id differs from its key");
        if is_created(&collection) {
            row.require_key(&DATABASES, &collection.database_id)?;
        }
        row.require_count("partitions", collection.partitions, count_rows(row.read, &PARTITIONS, id)?);
        row.require_count("aliases", collection.aliases, count_rows(row.read, &COLLECTION_ALIASES, id)?);
        row.require_count("shards", collection.shards, collection.vchannels.len() as u64);
        collection.decoded_schema().map(drop)
    });
    checker.for_each(&PARTITIONS, |row, (collection, _), _| row.require_key(&COLLECTIONS, collection));
    checker.for_each(&INDEXES, |row, (collection, _), _| row.require_key(&COLLECTIONS, collection));
}

fn check_successors(checker: &mut Checker<'_>) {
    let mut replaced = BTreeSet::new();
    checker.for_each(&INDEXES, |row, key, index| {
        let Some(old_id) = index.replaces() else { return Ok(()) };
        row.require(replaced.insert(old_id), "another index replaces the same one");
        let fits = |old: store::Index| old.field_id == index.field_id && old.replaces().is_none();
        let old = row.require_get(&INDEXES, &(key.0, old_id))?;
        row.require(old.is_none_or(fits), "it replaces a successor, or the index of another field");
        row.require_key(&INDEX_REPLACEMENTS, key)
    });
    checker.for_each(&INDEX_REPLACEMENTS, |row, key, _| {
        let index = row.require_get(&INDEXES, key)?;
        row.require(index.is_none_or(|index| index.replaces().is_some()), "its index replaces none");
        Ok(())
    });
}

fn check_aliases(checker: &mut Checker<'_>) {
    checker.for_each(&ALIASES, |row, key, target| {
        row.require(COLLECTION_NAMES.get(row.read, key)?.is_none(), "a collection has the same name");
        row.require_key(&COLLECTION_ALIASES, &(target.id, key.1.clone()))
    });
    checker.for_each(&COLLECTION_ALIASES, |row, (id, name), _| {
        let Some(collection) = row.require_get(&COLLECTIONS, id)? else { return Ok(()) };
        let target = row.require_get(&ALIASES, &(collection.database_id, name.clone()))?;
        row.require(target.is_none_or(|target| target.id == *id), "the alias belongs to another collection");
        Ok(())
    });
}

fn check_totals(checker: &mut Checker<'_>) {
    let mut totals = store::Totals::default();
    let mut databases = BTreeMap::<i64, store::DatabaseUse>::new();
    let mut users = BTreeMap::<String, store::UserUse>::new();
    checker.for_each(&DATABASES, |_, id, _| {
        totals.databases += u64::from(*id != DEFAULT_DATABASE_ID);
        Ok(())
    });
    checker.for_each(&COLLECTIONS, |_, _, collection| {
        if !is_created(&collection) {
            return Ok(());
        }
        let capacity = u64::from(collection.partitions) * u64::from(collection.shards);
        totals.general_capacity = totals.general_capacity.saturating_add(capacity);
        totals.collections += 1;
        databases.entry(collection.database_id).or_default().collections += 1;
        if !collection.created_by.is_empty() {
            users.entry(collection.created_by).or_default().collections += 1;
        }
        Ok(())
    });
    checker.for_each(&ALIASES, |_, (database, _), _| {
        databases.entry(*database).or_default().aliases += 1;
        Ok(())
    });
    checker.compare_totals(&TOTALS, [((), totals)].into());
    checker.compare_totals(&DATABASE_USAGE, databases);
    checker.compare_totals(&USER_USAGE, users);
}

fn check_channel_usage(checker: &mut Checker<'_>) {
    let mut usage = BTreeMap::<u16, store::ChannelUse>::new();
    checker.for_each(&COLLECTIONS, |row, id, collection| {
        if closing::is_closing(row.read, *id)? {
            return Ok(());
        }
        let names = ChannelNames::read(row.read)?;
        for pchannel in &collection.pchannels {
            match names.number(pchannel) {
                Some(number) => usage.entry(number).or_default().vchannels += 1,
                None => row.require(false, "it names a pchannel of another cluster"),
            }
        }
        Ok(())
    });
    checker.compare_totals(&CHANNEL_USAGE, usage);
    let mut lowest = None;
    let indexed = checker.for_each(&CHANNELS_BY_USAGE, |row, &(vchannels, number), _| {
        lowest = lowest.or(Some((vchannels, u32::from(number))));
        row.require_count("vchannels", vchannels, CHANNEL_USAGE.get_or_default(row.read, &number)?.vchannels);
        Ok(())
    });
    checker.singleton(&CHANNEL_ORDER, |row, order| {
        row.require_count("pchannels", order.channels, indexed);
        let first = (order.first_vchannels, order.first_number);
        row.require(lowest.is_none_or(|lowest| first <= lowest), "a pchannel precedes its first one");
        Ok(())
    });
}

fn check_loads(checker: &mut Checker<'_>) {
    checker.for_each(&LOADS, |row, collection, load| {
        row.require_key(&COLLECTIONS, collection)?;
        load.partitions.iter().try_for_each(|partition| row.require_key(&PARTITIONS, &(*collection, *partition)))
    });
    checker.for_each(&SERVINGS, |row, collection, _| row.require_key(&LOADS, collection));
    checker.for_each(&RESOURCE_GROUPS, |row, name, group| {
        row.require(group.name == *name, "its name differs from its key");
        Ok(())
    });
    checker.count(&BALANCE);
}

fn check_ceilings(checker: &mut Checker<'_>) {
    let entries = |id: &i64, row: store::Database| {
        Vec::from_iter(row.own_groups().iter().map(|group| index_entry((KeyName::from(group.clone()), *id))))
    };
    checker.check_index((&DATABASES, &GROUP_DATABASES), entries, |(_, id), _| *id);
    checker.for_each(&GROUP_DATABASES, |row, (group, _), _| {
        let group = String::from(group.clone());
        // The default group has a row only after its first change.
        if group == DEFAULT_GROUP { Ok(()) } else { row.require_key(&RESOURCE_GROUPS, &group) }
    });
    checker.for_each(&LOADS, |row, collection, load| {
        let database = allowed_groups::database_of(row.read, *collection)?;
        for replica in &load.replicas {
            let is_allowed = allowed_groups::is_allowed(row.read, &database, &replica.resource_group)?;
            row.require(is_allowed, "a replica is in a resource group that its database may not use");
        }
        Ok(())
    });
}
