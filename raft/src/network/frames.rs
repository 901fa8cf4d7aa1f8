//! Frames on a connection: a length (u32, big-endian) followed by that many bytes. Many frames are read or written at
//! once. Data decoded from a frame shares its bytes instead of copying them.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite};

use super::channel::BoxedIo;
use crate::codec::{self, corrupt};

const LENGTH_BYTES: usize = 4;
/// Size of a read buffer. It is small because data decoded from a frame keeps the whole buffer alive.
const READ_BYTES: usize = 16 << 10;
/// A new buffer is allocated if less room than this is left.
const READ_BYTES_MIN: usize = 2 << 10;
/// Larger buffers are freed once they are empty.
const RETAINED_BYTES_MAX: usize = 256 << 10;

/// A connection that carries frames. All methods are cancel-safe.
pub struct FramedIo {
    socket: BoxedIo,
    input: BytesMut,
    output: Vec<u8>,
    /// The number of bytes of `output` that were sent.
    sent: usize,
    /// The maximum size of a frame, in both directions.
    bytes_max: usize,
}

impl FramedIo {
    /// `input` contains the bytes that were already read from the connection. Frames have up to `bytes_max` bytes.
    pub fn new(socket: BoxedIo, input: BytesMut, bytes_max: usize) -> Self {
        FramedIo { socket, input, output: Vec::new(), sent: 0, bytes_max }
    }

    pub fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    pub fn unsent_bytes(&self) -> usize {
        self.output.len() - self.sent
    }

    /// Returns whether all frames have reached the socket. TLS buffers written bytes while the socket is full.
    pub fn is_flushed(&self) -> bool {
        self.output.is_empty()
    }

    /// Queues a frame with the output of `fill`, to be sent by [`FramedIo::poll_send`]. An error queues nothing.
    pub fn put(&mut self, fill: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) -> io::Result<()> {
        let bytes_max = self.bytes_max;
        codec::length_prefixed(&mut self.output, |out| {
            let start = out.len();
            fill(out)?;
            match out.len() - start {
                length if length > bytes_max => Err(too_long(length)),
                _ => Ok(()),
            }
        })
    }

    /// Sends the queued frames, if any.
    pub fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest @ [_, ..]) = self.output.get(self.sent..) {
            match Pin::new(&mut self.socket).poll_write(context, rest)? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(count) => self.sent += count,
                Poll::Pending => {
                    // Discard the sent bytes now, because with a slow reader the buffer may never drain completely.
                    if self.sent > RETAINED_BYTES_MAX {
                        self.output.drain(..self.sent);
                        self.sent = 0;
                    }
                    return Poll::Pending;
                }
            }
        }
        ready!(Pin::new(&mut self.socket).poll_flush(context))?;
        self.sent = 0;
        self.output.clear();
        if self.output.capacity() > RETAINED_BYTES_MAX {
            self.output = Vec::new();
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the next frame, or `None` if the other side closed the connection between two frames.
    pub fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        loop {
            let missing = match self.input.first_chunk::<LENGTH_BYTES>() {
                None => LENGTH_BYTES - self.input.len(),
                Some(length) => {
                    let length = u32::from_be_bytes(*length) as usize;
                    if length > self.bytes_max {
                        return Poll::Ready(Err(too_long(length)));
                    }
                    if let Some(missing @ 1..) = (LENGTH_BYTES + length).checked_sub(self.input.len()) {
                        missing
                    } else {
                        return Poll::Ready(Ok(Some(self.take(length))));
                    }
                }
            };
            if self.input.capacity() - self.input.len() < missing.max(READ_BYTES_MIN) {
                self.input.reserve(missing.max(READ_BYTES));
            }
            let read = pin!(self.socket.read_buf(&mut self.input));
            if ready!(read.poll(context))? == 0 {
                let result = if self.input.is_empty() { Ok(None) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
                return Poll::Ready(result);
            }
        }
    }

    /// Takes a complete frame out of the buffer.
    fn take(&mut self, length: usize) -> Bytes {
        self.input.advance(LENGTH_BYTES);
        let frame = self.input.split_to(length).freeze();
        if length > RETAINED_BYTES_MAX {
            // The buffer was grown for this frame, so move the remaining bytes to a small one.
            self.input = BytesMut::from(&self.input[..]);
        }
        frame
    }

    pub async fn send(&mut self) -> io::Result<()> {
        std::future::poll_fn(|context| self.poll_send(context)).await
    }

    pub async fn next_frame(&mut self) -> io::Result<Option<Bytes>> {
        std::future::poll_fn(|context| self.poll_frame(context)).await
    }
}

fn too_long(length: usize) -> io::Error {
    corrupt(format!("a frame of {length} bytes exceeds the limit"))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use proptest::prelude::*;
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    fn frames(socket: DuplexStream, bytes_max: usize) -> FramedIo {
        FramedIo::new(Box::new(socket), BytesMut::new(), bytes_max)
    }

    fn put(frames: &mut FramedIo, bytes: &[u8]) -> io::Result<()> {
        frames.put(|out| {
            out.extend_from_slice(bytes);
            Ok(())
        })
    }

    #[tokio::test]
    async fn a_frame_has_the_length_that_it_begins_with() {
        let (mut peer, socket) = duplex(100);
        let mut ours = frames(socket, 5);
        put(&mut ours, b"abc").unwrap();
        put(&mut ours, b"").unwrap();
        assert!(put(&mut ours, b"abcdef").is_err(), "longer than the limit");
        assert!(ours.put(|_| Err(io::ErrorKind::Other.into())).is_err());
        ours.send().await.unwrap();
        let mut sent = [0; 11];
        peer.read_exact(&mut sent).await.unwrap();
        assert_eq!(&sent, b"\0\0\0\x03abc\0\0\0\0");
        assert_eq!(ours.unsent_bytes(), 0, "nothing of the rejected frame remains");
    }

    #[tokio::test]
    async fn a_frame_that_is_too_long_or_cut_off_is_an_error() {
        for (bytes, kind) in [
            (&b"\0\0\0\x06abcdef"[..], io::ErrorKind::InvalidData),
            (b"\xff\xff\xff\xff", io::ErrorKind::InvalidData),
            (b"\0\0\0\x05abcd", io::ErrorKind::UnexpectedEof),
            (b"\0\0\0", io::ErrorKind::UnexpectedEof),
        ] {
            let (mut peer, socket) = duplex(100);
            peer.write_all(bytes).await.unwrap();
            drop(peer);
            assert_eq!(frames(socket, 5).next_frame().await.unwrap_err().kind(), kind, "{bytes:?}");
        }
    }

    #[tokio::test]
    async fn bytes_read_earlier_come_first_and_an_end_between_frames_is_not_an_error() {
        let (mut peer, socket) = duplex(100);
        peer.write_all(b"\x02ab\0\0\0\x01c").await.unwrap();
        drop(peer);
        let mut ours = FramedIo::new(Box::new(socket), BytesMut::from(&b"\0\0\0"[..]), 5);
        assert_eq!(ours.next_frame().await.unwrap().as_deref(), Some(&b"ab"[..]));
        assert_eq!(ours.next_frame().await.unwrap().as_deref(), Some(&b"c"[..]));
        assert_eq!(ours.next_frame().await.unwrap(), None);
    }

    #[tokio::test]
    async fn a_large_buffer_is_not_kept() {
        let (sender, peer) = duplex(64 << 20);
        let mut sender = frames(sender, 4 << 20);
        let mut peer = frames(peer, 4 << 20);
        put(&mut sender, &vec![7; 3 << 20]).unwrap();
        put(&mut sender, b"more").unwrap();
        sender.send().await.unwrap();
        assert_eq!(peer.next_frame().await.unwrap().map(|frame| frame.len()), Some(3 << 20));
        assert_eq!(peer.next_frame().await.unwrap().as_deref(), Some(&b"more"[..]));
        assert!(peer.input.capacity() <= RETAINED_BYTES_MAX, "{}", peer.input.capacity());
        assert!(sender.output.capacity() <= RETAINED_BYTES_MAX, "{}", sender.output.capacity());
    }

    proptest! {
        #[test]
        fn frames_arrive_as_they_were_put_however_they_are_cut(
            sent in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..3000), 1..20),
            pipe in 1..5000_usize,
        ) {
            let (sender, peer) = duplex(pipe);
            let mut sender = frames(sender, 3000);
            let mut peer = frames(peer, 3000);
            let mut received = Vec::new();
            let mut waiting = sent.iter();
            while received.len() < sent.len() {
                if let Some(bytes) = waiting.next() {
                    put(&mut sender, bytes).unwrap();
                }
                let _ = sender.send().now_or_never();
                while let Some(frame) = peer.next_frame().now_or_never() {
                    received.push(frame.unwrap().unwrap());
                    let _ = sender.send().now_or_never();
                }
            }
            prop_assert_eq!(received, sent);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let (mut peer, socket) = duplex(200);
            peer.write_all(&bytes).now_or_never().unwrap().unwrap();
            drop(peer);
            let mut ours = frames(socket, 100);
            while let Some(Ok(Some(frame))) = ours.next_frame().now_or_never() {
                prop_assert!(frame.len() <= 100);
            }
        }
    }
}
