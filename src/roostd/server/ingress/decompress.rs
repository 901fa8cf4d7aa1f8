//! Decompresses requests where they enter the cluster, so that checks, handlers and proxies see uncompressed messages.
//! Clients send gzip, and Milvus processes zstd, snappy or s2. Replies are never compressed, which gRPC allows.

use std::io::{self, Read};
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderName, Request, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use roost_cluster::rpc::fields::FRAME_HEADER_LEN;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;

use super::active_call::ListenerKind;
use super::methods::MethodInfo;
use super::proxied;
use super::s2::S2Reader;
use super::state::Ingress;
use crate::budget::{MemoryAccount, MemoryCharge};
use crate::limits;

/// Bytes to decompress between two limit checks.
const STEP_BYTES: u64 = 64 << 10;
/// Caps the decoder memory, which a zstd frame chooses itself. Milvus needs at most 8 MiB.
const ZSTD_WINDOW_BITS_MAX: u32 = 24;

const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

#[derive(Clone, Copy, Debug)]
enum Encoding {
    Gzip,
    Zstd,
    /// An extension of snappy, whose reader reads both.
    S2,
}

/// Wraps the body so that it is decompressed lazily, into messages of at most `limit` bytes.
pub(super) fn wrap_request(
    mut request: Request<Body>,
    limit: usize,
    permits: &Arc<Semaphore>,
) -> Result<Request<Body>, Status> {
    let encoding = match request.headers().get(ENCODING).map(|name| name.as_bytes()) {
        None | Some(b"identity") => return Ok(request),
        Some(b"gzip") => Encoding::Gzip,
        Some(b"zstd") => Encoding::Zstd,
        Some(b"snappy" | b"s2") => Encoding::S2,
        Some(other) => {
            let name = other.escape_ascii();
            return Err(Status::unimplemented(format!(
                "the compression {name} is not supported; use gzip, zstd, snappy or s2"
            )));
        }
    };
    request.headers_mut().remove(ENCODING);
    request.headers_mut().remove(header::CONTENT_LENGTH);
    let account = MemoryAccount::for_request(request.extensions()).clone();
    Ok(request.map(|body| {
        let messages = MessageReader { body, buffer: Bytes::new(), encoding, limit, account, permits: permits.clone() };
        Body::new(StreamBody::new(futures::stream::try_unfold(messages, MessageReader::next)))
    }))
}

struct MessageReader {
    body: Body,
    /// Bytes that were read from the body but not yet consumed.
    buffer: Bytes,
    encoding: Encoding,
    limit: usize,
    account: Arc<MemoryAccount>,
    permits: Arc<Semaphore>,
}

impl MessageReader {
    async fn next(mut self) -> Result<Option<(Frame<Bytes>, Self)>, Status> {
        if !self.has_more().await? {
            return Ok(None);
        }
        let charge = MemoryCharge::new(&self.account, 0);
        let mut header = self.read(FRAME_HEADER_LEN, &charge).await?;
        let is_compressed = header.get_u8() != 0;
        let length = header.get_u32() as usize;
        if length > self.limit {
            return Err(too_large(self.limit));
        }
        let message = self.read(length, &charge).await?;
        let encoding = is_compressed.then_some(self.encoding);
        let limit = self.limit;
        let shutdown_error = || Status::cancelled("this node is shutting down");
        let permit = self.permits.clone().acquire_owned().await.map_err(|_| shutdown_error())?;
        // The thread holds the permit even if the caller disconnects. The charge lasts until the frame is returned.
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            decompress_frame(&message, encoding, limit, &charge).map(|frame| (frame, charge))
        });
        let (frame, _charge) = task.await.map_err(|_| shutdown_error())??;
        Ok(Some((Frame::data(frame), self)))
    }

    /// Waits for further bytes or for the end of the body.
    async fn has_more(&mut self) -> Result<bool, Status> {
        while self.buffer.is_empty() {
            let Some(frame) = self.body.frame().await else { return Ok(false) };
            self.buffer = frame?.into_data().unwrap_or_default();
        }
        Ok(true)
    }

    async fn read(&mut self, length: usize, charge: &MemoryCharge) -> Result<Bytes, Status> {
        let mut bytes = BytesMut::new();
        while bytes.len() < length {
            if !self.has_more().await? {
                return Err(Status::invalid_argument("the request ends inside a message"));
            }
            let chunk = self.buffer.split_to(self.buffer.len().min(length - bytes.len()));
            grow(charge, chunk.len())?;
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes.freeze())
    }
}

fn grow(charge: &MemoryCharge, bytes: usize) -> Result<(), Status> {
    let overloaded = || Status::resource_exhausted("too many compressed bytes in progress (node.memory_bytes)");
    charge.try_set(charge.bytes() + bytes).then_some(()).ok_or_else(overloaded)
}

/// Returns the decompressed message with a gRPC frame header.
fn decompress_frame(
    message: &[u8],
    encoding: Option<Encoding>,
    limit: usize,
    charge: &MemoryCharge,
) -> Result<Bytes, Status> {
    let corrupt = |error: io::Error| Status::invalid_argument(format!("cannot inflate the request: {error}"));
    let mut reader = reader(message, encoding).map_err(corrupt)?;
    let mut frame = vec![0; FRAME_HEADER_LEN];
    loop {
        let read = reader.by_ref().take(STEP_BYTES).read_to_end(&mut frame).map_err(corrupt)?;
        if read == 0 {
            break;
        }
        if frame.len() - FRAME_HEADER_LEN > limit {
            return Err(too_large(limit));
        }
        grow(charge, read)?;
    }
    let length = u32::try_from(frame.len() - FRAME_HEADER_LEN).map_err(|_| too_large(limit))?;
    frame.splice(1..FRAME_HEADER_LEN, length.to_be_bytes());
    Ok(frame.into())
}

fn reader(message: &[u8], encoding: Option<Encoding>) -> io::Result<Box<dyn Read + '_>> {
    // Milvus' zstd writes nothing for an empty message.
    Ok(match encoding.filter(|_| !message.is_empty()) {
        None => Box::new(message),
        Some(Encoding::Gzip) => Box::new(flate2::bufread::MultiGzDecoder::new(message)),
        Some(Encoding::S2) => Box::new(S2Reader::new(message)?),
        Some(Encoding::Zstd) => {
            let mut decoder = zstd::Decoder::with_buffer(message)?;
            decoder.window_log_max(ZSTD_WINDOW_BITS_MAX)?;
            Box::new(decoder)
        }
    })
}

fn too_large(limit: usize) -> Status {
    Status::resource_exhausted(format!("the request is larger than {limit} bytes"))
}

impl Ingress {
    pub(super) fn decompress(
        &self,
        side: ListenerKind,
        request: Request<Body>,
        method: MethodInfo,
    ) -> Result<Request<Body>, Status> {
        let limit = if method.proxied { proxied::REQUEST_BYTES_MAX } else { limits::MESSAGE_BYTES_MAX };
        wrap_request(request, limit, &self.permits(side).decompression)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use proptest::prelude::*;
    use tonic::Code;

    use super::*;
    use crate::budget::{CallerGroup, MemoryBudget};

    fn frame(flag: u8, message: &[u8]) -> Vec<u8> {
        [&[flag][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
    }

    fn compress(name: &str, message: &[u8]) -> Vec<u8> {
        if name == "zstd" {
            return frame(1, &zstd::encode_all(message, 1).unwrap());
        }
        if name == "s2" {
            let mut stream = Vec::new();
            let mut writer = minlz::Writer::new(&mut stream);
            writer.write_all(message).and_then(|()| writer.flush()).unwrap();
            drop(writer);
            return frame(1, &stream);
        }
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(message).unwrap();
        frame(1, &encoder.finish().unwrap())
    }

    /// Sends the body in chunks, with a limit of 100,000 bytes per message.
    fn inflate(name: &str, body: &[u8], chunk: usize, budget: usize) -> Result<Bytes, Status> {
        let frames: Vec<_> =
            body.chunks(chunk).map(|chunk| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(chunk)))).collect();
        let body = Body::new(StreamBody::new(futures::stream::iter(frames)));
        let account = MemoryBudget::new(budget, u64::MAX).open_account(CallerGroup::Clients, None);
        let request = Request::builder().header(ENCODING, name).extension(account).body(body).unwrap();
        let reading = wrap_request(request, 100_000, &Arc::new(Semaphore::new(1)))?.into_body().collect();
        let read = tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(reading);
        Ok(read?.to_bytes())
    }

    proptest! {
        #[test]
        fn every_message_of_a_stream_is_decompressed(
            messages in prop::collection::vec((any::<bool>(), prop::collection::vec(0..4_u8, 0..300)), 0..5),
            name in prop::sample::select(vec!["gzip", "zstd", "s2"]),
            chunk in 1..400_usize,
        ) {
            let mut sent = Vec::new();
            let mut expected = Vec::new();
            for (is_compressed, message) in &messages {
                sent.extend(if *is_compressed { compress(name, message) } else { frame(0, message) });
                expected.extend(frame(0, message));
            }
            prop_assert_eq!(inflate(name, &sent, chunk, 1 << 20).unwrap(), expected);
        }
    }

    #[test]
    fn decompression_errors_name_their_cause() {
        for name in ["gzip", "zstd", "s2"] {
            let fits = compress(name, &[7; 100_000]);
            assert_eq!(inflate(name, &fits, 64, 1 << 20).unwrap().len(), 100_005);
            for (body, budget, code, cause) in [
                (compress(name, &[7; 100_001]), 1 << 20, Code::ResourceExhausted, "larger than 100000"),
                (fits.clone(), 250_000, Code::ResourceExhausted, "in progress"),
                (fits[..fits.len() - 1].to_vec(), 1 << 20, Code::InvalidArgument, "ends inside"),
                (frame(1, &fits[5..fits.len() - 3]), 1 << 20, Code::InvalidArgument, "cannot inflate"),
                (frame(1, b"no such format"), 1 << 20, Code::InvalidArgument, "cannot inflate"),
            ] {
                let error = inflate(name, &body, 64, budget).unwrap_err();
                assert!(error.code() == code && error.message().contains(cause), "{name}: {error}");
            }
        }
        let error = inflate("lz4", &[], 1, 1).unwrap_err();
        assert!(error.code() == Code::Unimplemented && error.message().contains("lz4"), "{error}");
    }
}
