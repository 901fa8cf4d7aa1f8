//! Milvus' error codes that Roost recognises in the answers of other processes.

/// The process starts or stops.
pub const NOT_READY: i32 = 1;
/// The service is temporarily unavailable.
pub const UNAVAILABLE: i32 = 2;
/// An internal error.
pub const INTERNAL: i32 = 5;
/// The segment does not exist.
pub const SEGMENT_NOT_FOUND: i32 = 600;
/// A node lacks memory, disk space or another resource.
pub const OUT_OF_RESOURCES: [i32; 3] = [3, 7, 605];
