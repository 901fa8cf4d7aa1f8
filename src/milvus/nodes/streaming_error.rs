//! Errors of Milvus' streaming services: a gRPC status whose details hold one `StreamingError`. The coordinator and the
//! nodes act on the code of that error and not on gRPC's.

use prost::Message;
use roost_state_machine::pb::streaming::{StreamingCode, StreamingError};
use tonic::{Code, Status};

const TYPE_URL: &str = "type.googleapis.com/milvus.proto.streaming.StreamingError";

/// google.rpc.Status, which gRPC carries in `grpc-status-details-bin`.
#[derive(Clone, PartialEq, Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<prost_types::Any>,
}

/// Builds the status for `code`, with the gRPC code that Milvus chooses.
pub fn streaming_status(code: StreamingCode, cause: impl Into<String>) -> Status {
    let error = StreamingError { code: code.into(), cause: cause.into() };
    let grpc = match code {
        StreamingCode::InvaildArgument => Code::InvalidArgument,
        // UNAVAILABLE is not used, because gRPC clients retry it by themselves.
        StreamingCode::Inner => Code::Internal,
        StreamingCode::Unknown => Code::Unknown,
        _ => Code::FailedPrecondition,
    };
    let message = format!("{}: {}", code.as_str_name(), error.cause);
    let any = prost_types::Any { type_url: TYPE_URL.to_owned(), value: error.encode_to_vec() };
    let details = RpcStatus { code: grpc as i32, message: message.clone(), details: vec![any] };
    Status::with_details(grpc, message, details.encode_to_vec().into())
}

/// Returns the streaming error of a status. Returns `None` if it has none, as after a lost connection.
pub fn streaming_error(status: &Status) -> Option<StreamingError> {
    let details = RpcStatus::decode(status.details()).ok()?;
    let detail = details.details.iter().find(|any| any.type_url == TYPE_URL)?;
    StreamingError::decode(detail.value.as_slice()).ok()
}

pub fn streaming_code(status: &Status) -> Option<StreamingCode> {
    streaming_error(status).and_then(|error| StreamingCode::try_from(error.code).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_streaming_error_round_trips() {
        let status = streaming_status(StreamingCode::ChannelFenced, "term 4 is over");
        assert_eq!(status.code(), Code::FailedPrecondition);
        assert_eq!(status.message(), "STREAMING_CODE_CHANNEL_FENCED: term 4 is over");
        let error = streaming_error(&status).unwrap();
        assert_eq!((error.code(), error.cause.as_str()), (StreamingCode::ChannelFenced, "term 4 is over"));
        assert_eq!(streaming_code(&status), Some(StreamingCode::ChannelFenced));
    }

    #[test]
    fn other_statuses_carry_none() {
        assert_eq!(streaming_code(&Status::unavailable("gone")), None);
        assert_eq!(streaming_code(&Status::with_details(Code::Unknown, "noise", vec![255, 1, 2].into())), None);
        let other = prost_types::Any { type_url: "type.googleapis.com/other".into(), value: vec![8, 2] };
        let details = RpcStatus { code: 2, message: String::new(), details: vec![other] };
        assert_eq!(streaming_code(&Status::with_details(Code::Unknown, "", details.encode_to_vec().into())), None);
    }
}
