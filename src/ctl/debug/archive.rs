//! Builds a gzip-compressed tar archive (POSIX ustar) from text files in memory.

use std::io::{self, Write};

use flate2::Compression;
use flate2::write::GzEncoder;

const BLOCK_BYTES: usize = 512;
const NAME_BYTES_MAX: usize = 100;
const CHECKSUM_OFFSET: usize = 148;

/// Returns a .tar.gz that contains `files`, given as name and content, in the directory `dir`.
pub fn pack(dir: &str, files: &[(String, String)], modified_s: u64) -> io::Result<Vec<u8>> {
    let mut out = GzEncoder::new(Vec::new(), Compression::fast());
    for (name, content) in files {
        out.write_all(&header(&format!("{dir}/{name}"), content.len(), modified_s)?)?;
        out.write_all(content.as_bytes())?;
        out.write_all(&vec![0; content.len().next_multiple_of(BLOCK_BYTES) - content.len()])?;
    }
    out.write_all(&[0; 2 * BLOCK_BYTES])?;
    out.finish()
}

fn header(name: &str, size: usize, modified_s: u64) -> io::Result<Vec<u8>> {
    if name.len() > NAME_BYTES_MAX {
        return Err(io::Error::other(format!("the name {name} is too long")));
    }
    // Numbers are octal. The checksum is computed with its own field set to spaces.
    let mode = "0000600\0";
    let owner = "0000000\0";
    let checksum = "        ";
    let regular_file = '0';
    let link = "";
    let numbers = format!("{mode}{owner}{owner}{size:011o}\0{modified_s:011o}\0{checksum}");
    let mut block = format!("{name:\0<100}{numbers}{regular_file}{link:\0<100}ustar\x0000").into_bytes();
    block.resize(BLOCK_BYTES, 0);
    let sum: u32 = block.iter().copied().map(u32::from).sum();
    block.splice(CHECKSUM_OFFSET..CHECKSUM_OFFSET + checksum.len(), format!("{sum:06o}\0 ").into_bytes());
    Ok(block)
}
