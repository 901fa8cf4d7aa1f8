//! Checks databases, collections, partitions, aliases, indexes, loads and resource groups.

use std::collections::BTreeMap;

use super::checker::{Checker, listed, rows_of};
use crate::pb::store::{self, Collection, CollectionState, Reference};
use crate::state::tables::*;
use crate::state::{ChannelNames, DEFAULT_DATABASE_ID};

pub(super) fn check(checker: &mut Checker<'_>) {
    names(checker);
    collections(checker);
    aliases(checker);
    totals(checker);
    channel_use(checker);
    loads(checker);
}

fn is_created(collection: &Collection) -> bool {
    collection.state() == CollectionState::Created
}

fn names(checker: &mut Checker<'_>) {
    let name = |&id: &i64, row: store::Database| [(row.name, Reference { id })];
    checker.index((&DATABASES, &DATABASE_NAMES), name, |_, named| named.id);
    let name = |&id: &i64, row: Collection| is_created(&row).then_some(((row.database_id, row.name), Reference { id }));
    checker.index((&COLLECTIONS, &COLLECTION_NAMES), name, |_, named| named.id);
    for (index, of_created) in [(&DATABASE_COLLECTIONS, true), (&DROPPING, false)] {
        let entry =
            |id: &i64, row: Collection| (is_created(&row) == of_created).then(|| listed((row.database_id, *id)));
        checker.index((&COLLECTIONS, index), entry, |(_, id), _| *id);
    }
    let name = |&(collection, id): &(i64, i64), row: store::Partition| [((collection, row.name), Reference { id })];
    checker.index((&PARTITIONS, &PARTITION_NAMES), name, |(collection, _), named| (*collection, named.id));
}

fn collections(checker: &mut Checker<'_>) {
    checker.each(&COLLECTIONS, |row, id, collection| {
        row.require(collection.id == *id, "its id differs from its key");
        if is_created(&collection) {
            row.needs(&DATABASES, &collection.database_id)?;
        }
        row.counts("partitions", collection.partitions, rows_of(row.read, &PARTITIONS, id)?);
        row.counts("aliases", collection.aliases, rows_of(row.read, &COLLECTION_ALIASES, id)?);
        row.counts("shards", collection.shards, collection.vchannels.len() as u64);
        collection.decoded_schema().map(drop)
    });
    checker.each(&PARTITIONS, |row, (collection, _), _| row.needs(&COLLECTIONS, collection));
    checker.each(&INDEXES, |row, (collection, _), _| row.needs(&COLLECTIONS, collection));
}

fn aliases(checker: &mut Checker<'_>) {
    checker.each(&ALIASES, |row, key, target| {
        row.require(COLLECTION_NAMES.get(row.read, key)?.is_none(), "a collection has the same name");
        row.needs(&COLLECTION_ALIASES, &(target.id, key.1.clone()))
    });
    checker.each(&COLLECTION_ALIASES, |row, (id, name), _| {
        let Some(collection) = row.refers(&COLLECTIONS, id)? else { return Ok(()) };
        let target = row.refers(&ALIASES, &(collection.database_id, name.clone()))?;
        row.require(target.is_none_or(|target| target.id == *id), "the alias belongs to another collection");
        Ok(())
    });
}

fn totals(checker: &mut Checker<'_>) {
    let mut totals = store::Totals::default();
    let mut databases = BTreeMap::<i64, store::DatabaseUse>::new();
    let mut users = BTreeMap::<String, store::UserUse>::new();
    checker.each(&DATABASES, |_, id, _| {
        totals.databases += u64::from(*id != DEFAULT_DATABASE_ID);
        Ok(())
    });
    checker.each(&COLLECTIONS, |_, _, collection| {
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
    checker.each(&ALIASES, |_, (database, _), _| {
        databases.entry(*database).or_default().aliases += 1;
        Ok(())
    });
    checker.sums(&TOTALS, [((), totals)].into());
    checker.sums(&DATABASE_USE, databases);
    checker.sums(&USER_USE, users);
}

fn channel_use(checker: &mut Checker<'_>) {
    let mut used = BTreeMap::<u16, store::ChannelUse>::new();
    checker.each(&COLLECTIONS, |row, _, collection| {
        let names = ChannelNames::read(row.read)?;
        for pchannel in &collection.pchannels {
            match names.number(pchannel) {
                Some(number) => used.entry(number).or_default().vchannels += 1,
                None => row.require(false, "it names a pchannel of another cluster"),
            }
        }
        Ok(())
    });
    checker.sums(&CHANNEL_USE, used);
    let mut lowest = None;
    let ordered = checker.each(&CHANNELS_BY_USE, |row, &(vchannels, number), _| {
        lowest = lowest.or(Some((vchannels, u32::from(number))));
        row.counts("vchannels", vchannels, CHANNEL_USE.get_or_default(row.read, &number)?.vchannels);
        Ok(())
    });
    checker.only(&CHANNEL_ORDER, |row, order| {
        row.counts("pchannels", order.channels, ordered);
        let first = (order.first_vchannels, order.first_number);
        row.require(lowest.is_none_or(|lowest| first <= lowest), "a pchannel precedes its first one");
        Ok(())
    });
}

fn loads(checker: &mut Checker<'_>) {
    checker.each(&LOADS, |row, collection, load| {
        row.needs(&COLLECTIONS, collection)?;
        load.partitions.iter().try_for_each(|partition| row.needs(&PARTITIONS, &(*collection, *partition)))
    });
    checker.each(&SERVINGS, |row, collection, _| row.needs(&LOADS, collection));
    checker.each(&RESOURCE_GROUPS, |row, name, group| {
        row.require(group.name == *name, "its name differs from its key");
        Ok(())
    });
    checker.count(&BALANCE);
}
