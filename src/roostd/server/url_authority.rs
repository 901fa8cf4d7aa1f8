//! Accepts calls whose `:authority` is a URL. The Go client of etcd 3.4, and so its etcdctl, sends `http://host:2379`
//! there. Servers in Go accept that, but h2 ends the call with PROTOCOL_ERROR. This module replaces the "://" by
//! letters before h2 reads it. No length changes, so all frames and the tables of HPACK stay valid.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

/// The first bytes of every HTTP/2 connection, and how many of them distinguish it from HTTP/1.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SNIFF_BYTES: usize = 3;

const HEADER_LEN: usize = 9;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const WITH_PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
// Bits in the first byte of an HPACK field or string.
const INDEXED: u8 = 0x80;
const INCREMENTAL_INDEXING: u8 = 0x40;
const TABLE_SIZE_UPDATE: u8 = 0x20;
const TABLE_SIZE_UPDATE_MASK: u8 = 0xe0;
const HUFFMAN: u8 = 0x80;
/// Longer frames are passed on as they are. Only clients that send much metadata need them.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY: usize = 1;

/// A URL scheme prefix in HPACK's Huffman code: its bits, their mask, and the bits to flip. Flipping the last bit of
/// their codes turns `:` into `B` and `/` into `3`.
struct UrlPrefix {
    code: [u8; 6],
    mask: [u8; 6],
    flip_bits: [u8; 6],
}

const URL_PREFIXES: [UrlPrefix; 2] = [
    // http://
    UrlPrefix {
        code: [0x9d, 0x29, 0xae, 0xe3, 0x0c, 0x00],
        mask: [0xff, 0xff, 0xff, 0xff, 0xff, 0x80],
        flip_bits: [0, 0, 0, 0x08, 0x20, 0x80],
    },
    // https://
    UrlPrefix {
        code: [0x9d, 0x29, 0xad, 0x17, 0x18, 0x60],
        mask: [0xff, 0xff, 0xff, 0xff, 0xff, 0xfc],
        flip_bits: [0, 0, 0, 0, 0x41, 0x04],
    },
];

/// The state of one connection.
#[derive(Default)]
pub(super) struct AuthorityRewriter {
    protocol: Protocol,
    /// The remaining bytes of a frame that is passed on unchanged.
    passthrough: usize,
    /// The start of an incomplete frame, or bytes that did not fit the reader's buffer.
    pending: Vec<u8>,
    /// How many bytes of `pending` are ready for the reader.
    ready: usize,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Protocol {
    #[default]
    Unknown,
    Http1,
    Http2,
}

/// What to do with the bytes at the beginning of a frame.
enum Step {
    /// Pass this many bytes on.
    Pass(usize),
    /// Wait until there are this many bytes.
    Need(usize),
}

impl AuthorityRewriter {
    /// Reads from `stream`. Frames with headers are passed on once they are complete.
    pub(super) fn poll_read(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            if self.ready > 0 {
                let len = self.ready.min(buffer.remaining());
                buffer.put_slice(self.pending.get(..len).unwrap_or_default());
                self.pending.drain(..len);
                self.ready -= len;
                return Poll::Ready(Ok(()));
            }
            if self.pending.is_empty() {
                let before = buffer.filled().len();
                ready!(Pin::new(&mut *stream).poll_read(context, buffer))?;
                let received = buffer.filled_mut().get_mut(before..).unwrap_or_default();
                if received.is_empty() {
                    return Poll::Ready(Ok(()));
                }
                let passed = self.rewrite_frames(received);
                self.pending.extend_from_slice(received.get(passed..).unwrap_or_default());
                buffer.set_filled(before + passed);
                if passed > 0 {
                    return Poll::Ready(Ok(()));
                }
                continue;
            }
            let mut pending = std::mem::take(&mut self.pending);
            let old_len = pending.len();
            let missing = match self.step(&mut pending) {
                Step::Need(frame_len) => frame_len - old_len,
                Step::Pass(_) => 1,
            };
            pending.resize(old_len + missing, 0);
            let mut more = ReadBuf::new(pending.get_mut(old_len..).unwrap_or_default());
            let polled = Pin::new(&mut *stream).poll_read(context, &mut more);
            let read_len = more.filled().len();
            pending.truncate(old_len + read_len);
            if polled.is_ready() {
                // At EOF, the reader gets the incomplete frame.
                self.ready = if read_len == 0 { old_len } else { self.rewrite_frames(&mut pending) };
            }
            self.pending = pending;
            ready!(polled)?;
        }
    }

    /// Rewrites all complete frames, and returns the offset of the first incomplete one.
    fn rewrite_frames(&mut self, bytes: &mut [u8]) -> usize {
        let mut pos = 0;
        while let Some(rest) = bytes.get_mut(pos..).filter(|rest| !rest.is_empty()) {
            match self.step(rest) {
                Step::Pass(passed) => pos += passed,
                Step::Need(_) => break,
            }
        }
        pos
    }

    fn step(&mut self, rest: &mut [u8]) -> Step {
        match self.protocol {
            Protocol::Http1 => return Step::Pass(rest.len()),
            Protocol::Http2 => {}
            Protocol::Unknown if rest.len() < SNIFF_BYTES => return Step::Need(SNIFF_BYTES),
            Protocol::Unknown if rest.starts_with(&PREFACE[..SNIFF_BYTES]) => {
                self.protocol = Protocol::Http2;
                self.passthrough = PREFACE.len();
            }
            Protocol::Unknown => {
                self.protocol = Protocol::Http1;
                return Step::Pass(rest.len());
            }
        }
        if self.passthrough > 0 {
            let passed = self.passthrough.min(rest.len());
            self.passthrough -= passed;
            return Step::Pass(passed);
        }
        let Some(&[high, middle, low, kind, flags, ..]) = rest.first_chunk::<HEADER_LEN>() else {
            return Step::Need(HEADER_LEN);
        };
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if kind != HEADERS || length > FRAME_BYTES_MAX {
            self.passthrough = length;
            return Step::Pass(HEADER_LEN);
        }
        let frame_len = HEADER_LEN + length;
        let Some(frame) = rest.get_mut(HEADER_LEN..frame_len) else { return Step::Need(frame_len) };
        let block_start =
            usize::from(flags & PADDED != 0) + if flags & WITH_PRIORITY != 0 { PRIORITY_BYTES } else { 0 };
        if let Some(block) = frame.get_mut(block_start..) {
            rewrite_authority(block);
        }
        Step::Pass(frame_len)
    }
}

/// Rewrites the `:authority` in a header block if it is a URL.
fn rewrite_authority(block: &mut [u8]) {
    let Some(value) = find_authority(block).and_then(|range| block.get_mut(range)) else { return };
    let Some(start) = value.first_chunk_mut::<6>() else { return };
    let is_url = |url: &&UrlPrefix| (0..6).all(|pos| start[pos] & url.mask[pos] == url.code[pos]);
    if let Some(url) = URL_PREFIXES.iter().find(is_url) {
        for (byte, flip_bits) in start.iter_mut().zip(url.flip_bits) {
            *byte ^= flip_bits;
        }
    }
}

/// Returns the range of the value of `:authority`, if the block contains it in Huffman code. Later blocks may refer to
/// it by an index.
fn find_authority(block: &[u8]) -> Option<Range<usize>> {
    let mut pos = 0;
    loop {
        let first = *block.get(pos)?;
        if first & INDEXED != 0 {
            (_, pos) = decode_integer(block, pos, 7)?;
            continue;
        }
        if first & TABLE_SIZE_UPDATE_MASK == TABLE_SIZE_UPDATE {
            (_, pos) = decode_integer(block, pos, 5)?;
            continue;
        }
        let (name, next) = decode_integer(block, pos, if first & INCREMENTAL_INDEXING != 0 { 6 } else { 4 })?;
        pos = next;
        if name == 0 {
            pos = string_range(block, pos)?.end;
        }
        let is_huffman = *block.get(pos)? & HUFFMAN != 0;
        let value = string_range(block, pos)?;
        if name == AUTHORITY {
            return is_huffman.then_some(value);
        }
        pos = value.end;
    }
}

/// Returns the range of a string whose length begins at `pos`.
fn string_range(block: &[u8], pos: usize) -> Option<Range<usize>> {
    let (length, start) = decode_integer(block, pos, 7)?;
    Some(start..start.checked_add(length)?)
}

/// Decodes an integer that begins in the last `bits` bits of a byte. Returns its value and the index after it.
fn decode_integer(block: &[u8], mut pos: usize, bits: u32) -> Option<(usize, usize)> {
    let prefix_max = (1_usize << bits) - 1;
    let mut value = usize::from(*block.get(pos)?) & prefix_max;
    pos += 1;
    if value < prefix_max {
        return Some((value, pos));
    }
    // Lengths within a frame need at most four more bytes.
    for shift in [0, 7, 14, 21] {
        let byte = usize::from(*block.get(pos)?);
        pos += 1;
        value += (byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some((value, pos));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    /// From RFC 7541, C.4: `:method` GET, `:scheme` http, `:path` /, and `:authority` www.example.com.
    const PLAIN: &[u8] =
        &[0x82, 0x86, 0x84, 0x41, 0x8c, 0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff];
    /// `https://www.example.com`, as C.6 codes it.
    const URL: &[u8] =
        &[0x9d, 0x29, 0xad, 0x17, 0x18, 0x63, 0xc7, 0x8f, 0x0b, 0x97, 0xc8, 0xe9, 0xae, 0x82, 0xae, 0x43, 0xd3];

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    fn with_authority(value: &[u8]) -> Vec<u8> {
        // The authority follows a literal header with a custom name and the same URL as its value.
        let length = 0x80 | u8::try_from(value.len()).unwrap();
        [&[0x83, 0x40, 0x01, b'x', length], value, &[0x41, length], value, &[0x40, 0x01, b'y', 0x01, b'z']].concat()
    }

    /// Returns the output when data arrives in chunks of `size` and is read `read_size` bytes at a time.
    async fn read(sent: &[u8], size: usize, read_size: usize) -> Vec<u8> {
        let mut stream = chunked(sent, size);
        let mut rewriter = AuthorityRewriter::default();
        let mut output = Vec::new();
        loop {
            let mut space = vec![0; read_size];
            let mut buffer = ReadBuf::new(&mut space);
            poll_fn(|context| rewriter.poll_read(&mut stream, context, &mut buffer)).await.unwrap();
            if buffer.filled().is_empty() {
                return output;
            }
            output.extend_from_slice(buffer.filled());
        }
    }

    /// Returns a stream that is pending before each chunk.
    fn chunked(sent: &[u8], size: usize) -> impl AsyncRead + Unpin + use<> {
        struct ChunkedReader(Vec<u8>, usize, bool);
        impl AsyncRead for ChunkedReader {
            fn poll_read(
                mut self: Pin<&mut Self>,
                context: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                self.2 = !self.2;
                if self.2 {
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                let count = self.1.min(self.0.len()).min(buffer.remaining());
                buffer.put_slice(&self.0[..count]);
                self.0.drain(..count);
                Poll::Ready(Ok(()))
            }
        }
        ChunkedReader(sent.to_vec(), size, false)
    }

    #[tokio::test]
    async fn a_url_is_rewritten_for_any_chunking() {
        let settings = frame(4, 0, &[0, 3, 0, 0, 0, 100]);
        let data = frame(0, 1, &with_authority(URL));
        let priority = [&[0, 0, 0, 0, 16], &with_authority(URL)[..]].concat();
        let sent = [
            PREFACE,
            &settings,
            &frame(HEADERS, 4, &with_authority(URL)),
            &data,
            &frame(HEADERS, 4, PLAIN),
            &frame(HEADERS, 4 | WITH_PRIORITY, &priority),
        ]
        .concat();
        // "httpsB33www.example.com": three bits are flipped.
        let host = [&URL[..4], &[0x59, 0x67], &URL[6..]].concat();
        let rewritten = |sent: Vec<u8>| {
            let pos = sent.windows(URL.len()).enumerate().filter(|(_, part)| *part == URL).nth(1).unwrap().0;
            [&sent[..pos], &host, &sent[pos + URL.len()..]].concat()
        };
        let expected = [
            PREFACE,
            &settings,
            &rewritten(frame(HEADERS, 4, &with_authority(URL))),
            &data,
            &frame(HEADERS, 4, PLAIN),
            &rewritten(frame(HEADERS, 4 | WITH_PRIORITY, &priority)),
        ]
        .concat();
        for size in [1, 2, 3, 7, 10, 24, 50, sent.len()] {
            for read_size in [1, 5, 64, 8192] {
                assert!(read(&sent, size, read_size).await == expected, "pieces of {size}, room for {read_size}");
            }
        }
    }

    #[tokio::test]
    async fn other_bytes_pass_through_unchanged() {
        let http1 = b"PUT /v3 HTTP/1.1\r\nHost: http://x\r\n\r\n".to_vec();
        let broken = [PREFACE, &frame(HEADERS, 4, &[0x41, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]), &[0, 0]].concat();
        let long = [PREFACE, &frame(HEADERS, 4, &vec![0x41; FRAME_BYTES_MAX + 1])].concat();
        for sent in [http1, b"P".to_vec(), b"PR".to_vec(), broken, long, Vec::new()] {
            for size in [1, 4, 100, 100_000] {
                assert_eq!(read(&sent, size, 64).await, sent);
            }
        }
    }
}
