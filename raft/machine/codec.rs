//! The encoding of small records: a version byte plus bincode. Golden tests in `roost-raft` pin it.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// First byte of every record and log entry.
pub const VERSION: u8 = 1;
/// Maximum allocation for decoding one record.
const DECODE_LIMIT: usize = 64 << 20;

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<DECODE_LIMIT>()
}

pub fn corrupt(message: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.to_string())
}

/// Encodes a small record: version byte, then bincode (standard configuration).
pub fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    encode_into(value, &mut out)?;
    Ok(out)
}

/// Like [`encode`], but appends to `out`.
pub fn encode_into<T: Serialize>(value: &T, out: &mut Vec<u8>) -> io::Result<()> {
    out.push(VERSION);
    bincode::serde::encode_into_std_write(value, out, bincode::config::standard()).map_err(io::Error::other)?;
    Ok(())
}

/// Decodes the output of [`encode`]. Trailing bytes, another version and truncation are errors.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let (version, rest) = bytes.split_first().ok_or_else(|| corrupt("empty record"))?;
    if *version != VERSION {
        return Err(corrupt(format!("record version {version}; this binary reads version {VERSION}")));
    }
    let (value, used) = bincode::serde::decode_from_slice(rest, config()).map_err(corrupt)?;
    if used != rest.len() {
        return Err(corrupt(format!("{} trailing bytes after a record", rest.len() - used)));
    }
    Ok(value)
}
