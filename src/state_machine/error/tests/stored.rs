//! Pins the order of `Rejection` variants. They are stored by index, so new variants may only be appended.

use std::collections::BTreeSet;

use super::{Case, cases};
use crate::error::Rejection;

/// The variant names in index order.
const VARIANT_ORDER: &[&str] = &[
    "NotReady",
    "Unavailable",
    "TooManyRequests",
    "Internal",
    "DiskFull",
    "RateLimited",
    "QuotaExceeded",
    "Unimplemented",
    "TimestampRefused",
    "OutcomeUnknown",
    "CollectionNotFound",
    "CollectionIdNotFound",
    "CollectionLimit",
    "IllegalSchema",
    "VectorClusteringKey",
    "CollectionNameIsAlias",
    "CollectionDiffers",
    "DropViaAlias",
    "DropWithAliases",
    "PartitionNotFound",
    "CapacityExceeded",
    "DatabaseNotFound",
    "DatabaseLimit",
    "DatabaseInvalidName",
    "NodeNotMatch",
    "ParameterInvalid",
    "ParameterUnexpected",
    "ParameterOutOfRange",
    "ParameterMissing",
    "ParameterTooLarge",
    "AliasNotFound",
    "AliasIsCollection",
    "AliasExists",
    "FieldInvalidName",
    "NotSupported",
    "IndexNotFound",
    "CollectionWithoutIndex",
    "IndexAmbiguous",
    "CollectionLoaded",
    "CollectionNotLoaded",
    "PartitionNotLoaded",
    "FieldNotFound",
    "ResourceGroupNotFound",
    "NotAuthenticated",
    "NotPermitted",
    "PrivilegeGroupInvalidName",
    "RateExceeded",
    "Denied",
    "IndexConflict",
    "MetricNotFound",
    "NodeNotFound",
    "RevisionDiffers",
    "NotPrimary",
    "NotSecondary",
    "ChannelNotFound",
    "ChannelNotAvailable",
    "SegmentNotFound",
    "TooFewStreamingNodes",
    "TooFewNodes",
    "CollectionNotFullyLoaded",
    "CollectionRecovering",
    "SegmentNotLoaded",
    "ResourceGroupExists",
    "ResourceGroupLimit",
    "ResourceGroupConfig",
    "ChannelLack",
    "SegmentLack",
    "Unexpected",
    "Undecodable",
    "NamedCollectionNotFound",
    "DescribedCollectionNotFound",
    "WithContext",
    "QueryPlan",
    "ParameterAbsent",
    "ImportNotFound",
    "Retired",
    "NotImplemented",
    "ImportInvalid",
    "ImportLimit",
    "NodeNotAvailable",
    "ImportJobMissing",
    "SnapshotNotFound",
    "SnapshotPinned",
    "RestoreNotFound",
    "Unfinished",
];

#[test]
fn stored_rejections_keep_their_numbers_and_read_back_as_they_were() {
    let config = bincode::config::standard();
    let mut seen = BTreeSet::new();
    for Case { rejection, .. } in cases() {
        let stored = bincode::serde::encode_to_vec(&rejection, config).unwrap();
        let name = VARIANT_ORDER[usize::from(stored[0])];
        let debug = format!("{rejection:?}");
        assert_eq!(debug.split_whitespace().next(), Some(name));
        seen.insert(name);
        let (read, _) = bincode::serde::decode_from_slice::<Rejection, _>(&stored, config).unwrap();
        assert_eq!(read, rejection);
    }
    assert_eq!(seen.len(), VARIANT_ORDER.len(), "every variant is in the table");
}
