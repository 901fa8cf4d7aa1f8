//! Describes a database that has reached one of its limits.

use super::DATABASE_LIMIT;
use super::draft::{ProblemDraft, of_database};
use crate::monitor::database_limits::{LimitKind, ReachedLimit};

pub(super) fn limit_reached(ReachedLimit { database, limit }: &ReachedLimit) -> ProblemDraft {
    let draft = |what: &str| of_database(DATABASE_LIMIT, format!("{database}: {what}"), database);
    let draft = match limit {
        LimitKind::Disk => draft("disk")
            .title(format!("Database {database} has reached its disk limit, and takes no inserts"))
            .cause(
                "Its files are as large as its ceiling, the cluster's setting or its own database.diskQuota.mb allow.",
            )
            .remedy("Its users can delete rows or drop collections. Or raise its ceiling with `roostctl ceiling set`."),
        LimitKind::Memory => draft("memory")
            .title(format!(
                "Database {database} has reached its memory ceiling, and its loaded collections take no inserts"
            ))
            .cause("The rows of its loaded partitions, counted for each replica, are as large as its ceiling allows.")
            .remedy("Its users can release collections or replicas. Or raise its ceiling with `roostctl ceiling set`."),
        LimitKind::Collections => draft("collections")
            .title(format!("Database {database} has as many collections as it may have"))
            .cause("Its ceiling or its own database.max.collections allows no more.")
            .remedy("Its users can drop collections. Or raise its ceiling with `roostctl ceiling set`."),
        LimitKind::CollectionDisk(collection) => {
            return draft(&format!("disk of {collection}"))
                .collection(database, collection)
                .title(format!("Collection {database}.{collection} has reached a disk quota, and refuses inserts"))
                .cause("Its files, or those of a partition, are as large as a setting or its own property allows.")
                .remedy("Its users can delete rows, or raise the property. Or raise quota.protections.disk.")
                .collection_command("collection describe", &[])
                .command("config show quota --changed");
        }
    };
    draft.command_with("ceiling list", &[database])
}
