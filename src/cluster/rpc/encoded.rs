//! A codec for responses that are already encoded. Requests are decoded as usual, and response bytes are copied. A
//! response for thousands of subscribers is thereby encoded only once.

use std::marker::PhantomData;

use bytes::{BufMut, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::ProstCodec;

pub trait EncodedMessage: Send + 'static {
    fn encoded_len(&self) -> usize;

    fn write_to(self, buffer: &mut impl BufMut);
}

impl EncodedMessage for Bytes {
    fn encoded_len(&self) -> usize {
        self.len()
    }

    fn write_to(self, buffer: &mut impl BufMut) {
        buffer.put(self);
    }
}

/// The codec of a streaming method that sends `Response` and receives `Request`.
pub struct PassthroughCodec<Response, Request> {
    settings: BufferSettings,
    types: PhantomData<fn(Request) -> Response>,
}

impl<Response, Request> PassthroughCodec<Response, Request> {
    /// `buffer_size` is the initial buffer size, and `write_size` the amount that is sent at once, both in bytes.
    pub fn new(buffer_size: usize, write_size: usize) -> Self {
        PassthroughCodec { settings: BufferSettings::new(buffer_size, write_size), types: PhantomData }
    }
}

impl<Response, Request> Codec for PassthroughCodec<Response, Request>
where
    Response: EncodedMessage,
    Request: Message + Default + Send + 'static,
{
    type Encode = Response;
    type Decode = Request;
    type Encoder = PassthroughEncoder<Response>;
    type Decoder = <ProstCodec<Request, Request> as Codec>::Decoder;

    fn encoder(&mut self) -> Self::Encoder {
        PassthroughEncoder { settings: self.settings, response: PhantomData }
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstCodec::<Request, Request>::raw_decoder(BufferSettings::default())
    }
}

pub struct PassthroughEncoder<Response> {
    settings: BufferSettings,
    response: PhantomData<fn() -> Response>,
}

impl<Response: EncodedMessage> Encoder for PassthroughEncoder<Response> {
    type Item = Response;
    type Error = Status;

    fn encode(&mut self, response: Response, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(response.encoded_len());
        response.write_to(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.settings
    }
}
