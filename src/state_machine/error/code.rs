//! Milvus error codes that Roost checks for in responses from other processes.

/// The process is starting or stopping.
pub const NOT_READY: i32 = 1;
pub const UNAVAILABLE: i32 = 2;
pub const INTERNAL: i32 = 5;
pub const SEGMENT_NOT_FOUND: i32 = 600;
/// A node lacks memory, disk space or another resource.
pub const OUT_OF_RESOURCES: [i32; 3] = [3, 7, 605];
