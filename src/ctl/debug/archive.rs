//! Builds a gzip-compressed tar archive from text files in memory.

use std::io;

use flate2::Compression;
use flate2::write::GzEncoder;

const FILE_MODE: u32 = 0o600;

/// Returns a .tar.gz that contains `files`, given as name and content, in the directory `dir`.
pub fn pack(dir: &str, files: &[(String, String)], modified_s: u64) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    for (name, content) in files {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(content.len() as u64);
        header.set_mode(FILE_MODE);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(modified_s);
        archive.append_data(&mut header, format!("{dir}/{name}"), content.as_bytes())?;
    }
    archive.into_inner()?.finish()
}
