//! A reader for the framing format of snappy and its extension S2: chunks with a type, a length and a checksum.
//!
//! The library only decodes the blocks. Its stream reader allocates a block's declared size before validating it, and
//! recurses for each padding chunk, so a few bytes could crash the process.

use std::io::{self, Cursor, Read};

const COMPRESSED: u8 = 0;
const UNCOMPRESSED: u8 = 1;
/// Chunk types without data: padding, the index and the stream identifier.
const SKIPPABLE: std::ops::RangeInclusive<u8> = 0x80..=0xff;
const STREAM_IDENTIFIERS: [&[u8]; 2] = [b"\xff\x06\0\0sNaPpY", b"\xff\x06\0\0S2sTwO"];
/// The limit of the format.
const BLOCK_BYTES_MAX: usize = 4 << 20;

pub(super) struct S2Reader<'s> {
    chunks: &'s [u8],
    block: Cursor<Vec<u8>>,
}

impl<'s> S2Reader<'s> {
    pub(super) fn new(stream: &'s [u8]) -> io::Result<Self> {
        let chunks = STREAM_IDENTIFIERS.iter().find_map(|name| stream.strip_prefix(*name));
        Ok(S2Reader {
            chunks: chunks.ok_or_else(|| corrupt("it is no stream of snappy or s2"))?,
            block: Cursor::default(),
        })
    }

    /// Returns the decompressed bytes of the next chunk, which may be empty.
    fn next_block(&mut self) -> io::Result<Vec<u8>> {
        let truncated = || corrupt("a chunk is incomplete");
        let (&[kind, low, middle, high], rest) = self.chunks.split_first_chunk().ok_or_else(truncated)?;
        let (chunk, rest) =
            rest.split_at_checked(u32::from_le_bytes([low, middle, high, 0]) as usize).ok_or_else(truncated)?;
        self.chunks = rest;
        if SKIPPABLE.contains(&kind) {
            return Ok(Vec::new());
        }
        let (checksum, data) = chunk.split_first_chunk().ok_or_else(truncated)?;
        let block = match (kind, minlz::decode_len(data)) {
            (UNCOMPRESSED, _) if data.len() <= BLOCK_BYTES_MAX => data.to_vec(),
            (COMPRESSED, Ok((length, _))) if length <= BLOCK_BYTES_MAX => {
                let mut block = vec![0; length];
                minlz::decode_into(&mut block, data).map_err(corrupt)?;
                block
            }
            _ => return Err(corrupt("a chunk is too long, or of an unknown kind")),
        };
        let is_intact = minlz::crc::crc(&block) == u32::from_le_bytes(*checksum);
        is_intact.then_some(block).ok_or_else(|| corrupt("a checksum is wrong"))
    }
}

fn corrupt(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}

impl Read for S2Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.block.position() == self.block.get_ref().len() as u64 && !self.chunks.is_empty() {
            self.block = Cursor::new(self.next_block()?);
        }
        self.block.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Written by klauspost/compress 1.18.0, the library of Milvus.
    const S2: &str = "ff06000053327354774f00190000f6c62e08c3b20414726f6f73742011061d002e190008656e64";
    const SNAPPY: &str =
        "ff060000734e61507059001c0000eac17015ac0214726f6f737420ee0600ee0600ee0600ee0600d60600010700005a4ac85c656e64";

    fn bytes(hex: &str) -> Vec<u8> {
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
    }

    fn read(stream: &[u8]) -> io::Result<String> {
        io::read_to_string(S2Reader::new(stream)?)
    }

    #[test]
    fn go_streams_are_read_after_any_padding() {
        for (stream, words) in [(S2, 12_000), (SNAPPY, 50)] {
            let padded = [bytes(&stream[..20]), b"\xfe\0\0\0".repeat(100_000), bytes(&stream[20..])].concat();
            assert_eq!(read(&padded).unwrap(), "roost ".repeat(words) + "end");
        }
    }

    #[test]
    fn a_wrong_byte_and_a_huge_block_are_refused() {
        assert!(read(&bytes(&S2.replace("726f6f", "726f70"))).unwrap_err().to_string().contains("checksum"));
        let huge = [STREAM_IDENTIFIERS[1], b"\0\x08\0\0....\x80\x80\x80\x40"].concat();
        assert!(read(&huge).unwrap_err().to_string().contains("too long"));
    }
}
