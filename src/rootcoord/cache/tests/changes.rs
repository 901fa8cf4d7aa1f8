//! The cache agrees with the tables after every kind of change.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Change {
    Create(usize),
    Drop(usize),
    Rename(usize, usize),
    CreateAlias(usize, usize),
    AlterAlias(usize, usize),
    DropAlias(usize),
    CreatePartition(usize),
    DropPartition(usize),
    Set(usize, u64),
    Describe(usize, u64),
    AddField(usize, u64),
    Truncate(usize),
    /// Moves the collection to the other database, or back.
    Move(usize, bool),
    CreateDatabase,
    DropDatabase,
    Install,
}

const OTHER: &str = "other";
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

impl Fixture {
    /// Checks the description by id. The collection may be dropped or in the other database.
    async fn check_id(&self, id: i64) {
        let there = self.tables.view().unwrap().collection_by_id(id).unwrap();
        let request = DescribeCollectionRequest { collection_id: id, ..Default::default() };
        let found = self.catalog.describe_collection(&with_context(request), LookupScope::Existing).await.ok();
        let seen = found.map(|found| (found.collection_name, found.db_name == "default"));
        assert_eq!(seen, there.map(|row| (row.name, row.database_id == 1)), "{id}");
    }

    /// Applies a change. Rejections are allowed and change nothing.
    async fn change(&self, change: &Change) {
        let name = |at: &usize| NAMES[*at].to_owned();
        let catalog = &self.catalog;
        match change {
            Change::Create(at) => drop(catalog.create_collection(&with_context(new_collection(NAMES[*at]))).await),
            Change::Drop(at) => {
                let request = DropCollectionRequest { collection_name: name(at), ..Default::default() };
                drop(catalog.drop_collection(&with_context(request)).await);
            }
            Change::Rename(from, to) => {
                let old_name = name(from);
                let new_name = name(to);
                let request = RenameCollectionRequest { old_name, new_name, ..Default::default() };
                drop(catalog.rename_collection(&with_context(request)).await);
            }
            Change::CreateAlias(alias, of) => {
                let alias = name(alias);
                let collection_name = name(of);
                let request = CreateAliasRequest { alias, collection_name, ..Default::default() };
                drop(catalog.create_alias(&with_context(request)).await);
            }
            Change::AlterAlias(alias, of) => {
                let alias = name(alias);
                let collection_name = name(of);
                let request = AlterAliasRequest { alias, collection_name, ..Default::default() };
                drop(catalog.alter_alias(&with_context(request)).await);
            }
            Change::DropAlias(alias) => {
                let request = DropAliasRequest { alias: name(alias), ..Default::default() };
                drop(catalog.drop_alias(&with_context(request)).await);
            }
            Change::CreatePartition(at) => {
                let collection_name = name(at);
                let partition_name = "p".to_owned();
                let request = CreatePartitionRequest { collection_name, partition_name, ..Default::default() };
                drop(catalog.create_partition(&with_context(request)).await);
            }
            Change::DropPartition(at) => {
                let collection_name = name(at);
                let partition_name = "p".to_owned();
                let request = DropPartitionRequest { collection_name, partition_name, ..Default::default() };
                drop(catalog.drop_partition(&with_context(request)).await);
            }
            Change::Set(at, value) => {
                drop(catalog.alter_collection(&with_context(set_property(NAMES[*at], *value))).await)
            }
            Change::Describe(at, value) => {
                let text = KeyValuePair { key: "collection.description".into(), value: value.to_string() };
                let collection_name = name(at);
                let properties = vec![text];
                let request = AlterCollectionRequest { collection_name, properties, ..Default::default() };
                drop(catalog.alter_collection(&with_context(request)).await);
            }
            Change::AddField(at, number) => {
                let field = FieldSchema {
                    name: format!("f{number}"),
                    data_type: DataType::Int64.into(),
                    nullable: true,
                    ..FieldSchema::default()
                };
                let collection_name = name(at);
                let schema = field.encode_to_vec();
                let request = AddCollectionFieldRequest { collection_name, schema, ..Default::default() };
                drop(catalog.add_collection_field(&with_context(request)).await);
            }
            Change::Truncate(at) => {
                let request = TruncateCollectionRequest { collection_name: name(at), ..Default::default() };
                drop(catalog.delete_rows(&with_context(request)).await);
            }
            Change::Move(at, back) => {
                let mut from = "default";
                let mut to = OTHER;
                if *back {
                    std::mem::swap(&mut from, &mut to);
                }
                let db_name = from.to_owned();
                let new_db_name = to.to_owned();
                let old_name = name(at);
                let new_name = name(at);
                let request =
                    RenameCollectionRequest { db_name, old_name, new_db_name, new_name, ..Default::default() };
                drop(catalog.rename_collection(&with_context(request)).await);
            }
            Change::CreateDatabase => {
                let request = CreateDatabaseRequest { db_name: OTHER.into(), ..Default::default() };
                drop(catalog.create_database(&with_context(request)).await);
            }
            Change::DropDatabase => {
                let request = DropDatabaseRequest { db_name: OTHER.into(), ..Default::default() };
                drop(catalog.drop_database(&with_context(request)).await);
            }
            // An installed Raft snapshot may replace every row.
            Change::Install => self.tables.notify_snapshot_installed(),
        }
    }
}

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let at = || 0..NAMES.len();
    let one = prop_oneof![
        4 => at().prop_map(Change::Create),
        2 => at().prop_map(Change::Drop),
        2 => (at(), at()).prop_map(|(from, to)| Change::Rename(from, to)),
        3 => (at(), at()).prop_map(|(alias, of)| Change::CreateAlias(alias, of)),
        3 => (at(), at()).prop_map(|(alias, of)| Change::AlterAlias(alias, of)),
        2 => at().prop_map(Change::DropAlias),
        2 => at().prop_map(Change::CreatePartition),
        1 => at().prop_map(Change::DropPartition),
        3 => (at(), 0..3_u64).prop_map(|(at, value)| Change::Set(at, value)),
        2 => (at(), 0..3_u64).prop_map(|(at, value)| Change::Describe(at, value)),
        2 => (at(), 0..3_u64).prop_map(|(at, number)| Change::AddField(at, number)),
        1 => at().prop_map(Change::Truncate),
        3 => (at(), any::<bool>()).prop_map(|(at, back)| Change::Move(at, back)),
        2 => Just(Change::CreateDatabase),
        1 => Just(Change::DropDatabase),
        1 => Just(Change::Install),
    ];
    prop::collection::vec(one, 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn cache_agrees_with_the_tables(changes in changes()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let fixture = fixture(config::CacheConfig::default()).await;
            fixture.create("a").await;
            // The random changes may only drop the collection.
            fixture.check("a").await;
            let mut ids = BTreeSet::new();
            for change in &changes {
                let rows = NAMES.iter().filter_map(|name| fixture.uncached(name));
                ids.extend(rows.map(|row| row.internal.collection_id));
                fixture.change(change).await;
                for name in NAMES {
                    fixture.check(name).await;
                }
                for id in &ids {
                    fixture.check_id(*id).await;
                }
                for database in ["default", OTHER] {
                    fixture.check_listing(database).await;
                }
            }
            assert!(fixture.cache.metrics.hits.get() > 0 && fixture.cache.metrics.listing_hits.get() > 0);
        });
    }
}
