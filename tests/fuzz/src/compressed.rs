//! Fuzzes the Snappy and S2 decompressor. The input is a compressed stream.

use std::io::{Read, Write};

use crate::s2::S2Reader;

/// Also treats the input as plain data, which must survive a compression round trip.
pub fn check(input: &[u8]) -> bool {
    assert!(input.is_empty() || read(&compress(input)).unwrap() == input);
    read(input).is_ok()
}

fn read(stream: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    S2Reader::new(stream)?.take(16 << 20).read_to_end(&mut plain)?;
    Ok(plain)
}

fn compress(plain: &[u8]) -> Vec<u8> {
    let mut stream = Vec::new();
    let mut writer = minlz::Writer::new(&mut stream);
    writer.write_all(plain).and_then(|()| writer.flush()).unwrap();
    drop(writer);
    stream
}

pub fn seeds() -> Vec<Vec<u8>> {
    vec![compress(b"short"), compress(&b"a row, and another row; ".repeat(40))]
}
