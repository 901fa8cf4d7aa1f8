//! The codecs of the generated clients and servers. They let prost work on plain slices, because going through tonic's
//! buffers costs a function call for each byte of a varint.

use std::marker::PhantomData;

use prost::Message;
use prost::bytes::{Buf, BufMut, Bytes};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The codec for streaming calls.
pub struct SliceCodec<Sent, Received>(PhantomData<(Sent, Received)>);

/// Encodes and decodes one message type.
pub struct SliceCoder<T>(PhantomData<T>);

impl<Sent, Received> Default for SliceCodec<Sent, Received> {
    fn default() -> Self {
        SliceCodec(PhantomData)
    }
}

impl<Sent: Message + 'static, Received: Message + Default + 'static> Codec for SliceCodec<Sent, Received> {
    type Encode = Sent;
    type Decode = Received;
    type Encoder = SliceCoder<Sent>;
    type Decoder = SliceCoder<Received>;

    fn encoder(&mut self) -> Self::Encoder {
        SliceCoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        SliceCoder(PhantomData)
    }
}

impl<T: Message> Encoder for SliceCoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let bytes = message.encode_to_vec();
        // Drop the message early, so that at most two copies of it are in memory.
        drop(message);
        out.put_slice(&bytes);
        Ok(())
    }
}

impl<T: Message + Default> Decoder for SliceCoder<T> {
    type Item = T;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<T>, Status> {
        // This splits the buffer and copies nothing.
        let bytes = source.copy_to_bytes(source.remaining());
        T::decode(&bytes[..]).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}

/// The codec of unary calls, whose messages are encoded and decoded outside of tonic.
pub(crate) struct BytesCodec;

/// Most messages are small, but tonic would allocate 8 KiB for each. A larger message grows the buffer in one step.
fn small_buffers() -> BufferSettings {
    const INITIAL_BYTES: usize = 512;
    /// tonic's default.
    const YIELD_THRESHOLD: usize = 32 << 10;
    BufferSettings::new(INITIAL_BYTES, YIELD_THRESHOLD)
}

impl Codec for BytesCodec {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        BytesCodec
    }

    fn decoder(&mut self) -> Self {
        BytesCodec
    }
}

impl Encoder for BytesCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(source.copy_to_bytes(source.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}
