//! The encoding of Raft log entries and replies: a version byte, then bincode's standard configuration. Decoding is
//! bounded and must consume every byte, so that an overlong or truncated entry is never mistaken for a valid one.

use bincode::config::{self, Configuration, Limit, LittleEndian, Varint};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::limits::MAX_ENTRY_BYTES;

/// The version that this binary writes. Readers reject any other version.
pub const VERSION: u8 = 1;

#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("empty: the version byte is missing")]
    Empty,
    #[error("version {found} is not supported, expected {VERSION}: run the release that wrote it")]
    Version { found: u8 },
    #[error("{length} bytes, more than the {MAX_ENTRY_BYTES} allowed")]
    TooLong { length: usize },
    #[error("{count} bytes too many")]
    Trailing { count: usize },
    #[error("does not decode: {0}")]
    Decode(#[from] bincode::error::DecodeError),
    #[error("does not encode: {0}")]
    Encode(#[from] bincode::error::EncodeError),
}

/// bincode's decode limit. It charges eight bytes for an integer even if the varint takes one, so a limit equal to the
/// maximum entry size would reject valid entries.
const DECODE_LIMIT_BYTES: usize = 16 * MAX_ENTRY_BYTES;

/// Enough for most replies, and for the fields of an entry that precede its command.
const INITIAL_CAPACITY: usize = 96;

fn configuration() -> Configuration<LittleEndian, Varint, Limit<DECODE_LIMIT_BYTES>> {
    config::standard().with_limit::<DECODE_LIMIT_BYTES>()
}

/// Encodes `value`. Rejects everything that [`decode`] would reject.
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
    bytes.push(VERSION);
    bincode::serde::encode_into_std_write(value, &mut bytes, configuration())?;
    match bytes.len() {
        length if length > MAX_ENTRY_BYTES => Err(CodecError::TooLong { length }),
        _ => Ok(bytes),
    }
}

fn strip_version(bytes: &[u8]) -> Result<&[u8], CodecError> {
    if bytes.len() > MAX_ENTRY_BYTES {
        return Err(CodecError::TooLong { length: bytes.len() });
    }
    match bytes.split_first() {
        None => Err(CodecError::Empty),
        Some((&VERSION, body)) => Ok(body),
        Some((&found, _)) => Err(CodecError::Version { found }),
    }
}

/// Decodes the first value and returns the remaining bytes.
pub fn decode_prefix<'b, T: Deserialize<'b>>(bytes: &'b [u8]) -> Result<(T, &'b [u8]), CodecError> {
    let body = strip_version(bytes)?;
    let (value, consumed) = bincode::serde::borrow_decode_from_slice(body, configuration())?;
    Ok((value, body.get(consumed..).unwrap_or_default()))
}

/// Decodes the output of [`encode`].
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let body = strip_version(bytes)?;
    let (value, consumed) = bincode::serde::decode_from_slice(body, configuration())?;
    match body.len().saturating_sub(consumed) {
        0 => Ok(value),
        count => Err(CodecError::Trailing { count }),
    }
}
