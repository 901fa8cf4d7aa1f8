//! Converts requests and replies between gRPC and protobuf's JSON form, with the compiled descriptors.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::Value;
use serde_json::error::Category;

use super::fields::FRAME_HEADER_LEN;

/// Replies use the .proto field names and omit default values, as in etcd.
const WRITE_OPTIONS: SerializeOptions = SerializeOptions::new().use_proto_field_name(true);
/// Requests may have unknown fields, as in etcd.
const READ_OPTIONS: DeserializeOptions = DeserializeOptions::new().deny_unknown_fields(false);

/// A method that clients call with JSON.
#[derive(Clone, Debug)]
pub struct JsonMethod {
    method: MethodDescriptor,
}

impl JsonMethod {
    /// Returns `None` if the descriptors have no such method.
    pub fn find(pool: &DescriptorPool, service: &str, name: &str) -> Option<Self> {
        let method = pool.get_service_by_name(service)?.methods().find(|method| method.name() == name)?;
        Some(JsonMethod { method })
    }

    pub fn path(&self) -> String {
        format!("/{}/{}", self.method.parent_service().full_name(), self.method.name())
    }

    pub fn is_client_streaming(&self) -> bool {
        self.method.is_client_streaming()
    }

    pub fn is_streaming(&self) -> bool {
        self.method.is_client_streaming() || self.method.is_server_streaming()
    }

    /// Converts a JSON request to a gRPC frame. Empty input and `null` yield an empty request. Anything after the first
    /// value is ignored, as in etcd.
    pub fn request_from_json(&self, text: &[u8]) -> Result<Bytes, String> {
        let mut values = serde_json::Deserializer::from_slice(text).into_iter::<Value>();
        let message = match values.next() {
            None | Some(Ok(Value::Null)) => DynamicMessage::new(self.method.input()),
            Some(Ok(value)) => {
                validate(&value, &self.method.input())?;
                DynamicMessage::deserialize_with_options(self.method.input(), value, &READ_OPTIONS)
                    .map_err(|error| error.to_string())?
            }
            Some(Err(error)) if error.classify() == Category::Eof => return Err("unexpected end of JSON".to_owned()),
            Some(Err(error)) => return Err(error.to_string()),
        };
        let length = message.encoded_len();
        let mut framed = BytesMut::with_capacity(FRAME_HEADER_LEN + length);
        framed.put_u8(0); // not compressed
        framed.put_u32(u32::try_from(length).map_err(|_| "the request is too long".to_owned())?);
        message.encode(&mut framed).map_err(|error| error.to_string())?;
        Ok(framed.freeze())
    }

    /// Converts a reply to JSON, and appends it to `text`.
    pub fn reply_to_json(&self, message: Bytes, text: &mut Vec<u8>) -> Result<(), String> {
        let reply = DynamicMessage::decode(self.method.output(), message).map_err(|error| error.to_string())?;
        let mut writer = serde_json::Serializer::new(text);
        reply.serialize_with_options(&mut writer, &WRITE_OPTIONS).map_err(|error| error.to_string())
    }
}

/// Rejects values that would be silently misread. Bytes are base64, so the common mistake `{"key": "foo"}` would
/// otherwise address a different key. An unknown enum value would be ignored.
fn validate(value: &Value, message: &MessageDescriptor) -> Result<(), String> {
    let Value::Object(fields) = value else { return Ok(()) };
    for (name, value) in fields {
        let desc = message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name));
        let Some(field) = desc else { continue };
        let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        match field.kind() {
            Kind::Message(inner) => values.iter().try_for_each(|value| validate(value, &inner))?,
            Kind::Bytes => {
                for text in values.iter().filter_map(Value::as_str) {
                    let invalid = |error| format!("{name}: not base64: {error}");
                    BASE64_STANDARD.decode(text).map_err(invalid)?;
                }
            }
            Kind::Enum(desc) => {
                let mut names = values.iter().filter_map(Value::as_str);
                if let Some(unknown) = names.find(|name| desc.get_value_by_name(name).is_none()) {
                    return Err(format!("{name}: unknown value \"{unknown}\" for enum {}", desc.full_name()));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Splits a stream of JSON objects.
#[derive(Debug, Default)]
pub struct JsonSplitter {
    buffer: BytesMut,
    position: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
}

impl JsonSplitter {
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    pub fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Returns whether no object has begun.
    pub fn is_empty(&self) -> bool {
        self.depth == 0
    }

    /// Returns the next object once it is complete.
    pub fn take_next(&mut self) -> Result<Option<Bytes>, String> {
        while let Some(&byte) = self.buffer.get(self.position) {
            self.position += 1;
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' if self.in_string => self.escaped = true,
                b'"' if self.depth > 0 => self.in_string = !self.in_string,
                _ if self.in_string => {}
                b'{' => self.depth += 1,
                b'[' if self.depth > 0 => self.depth += 1,
                b'}' | b']' if self.depth > 0 => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        let object = self.buffer.split_to(std::mem::take(&mut self.position));
                        return Ok(Some(object.freeze()));
                    }
                }
                _ if self.depth > 0 || byte.is_ascii_whitespace() => {}
                _ => return Err(format!("a request is a JSON object, which does not begin with {:?}", byte as char)),
            }
        }
        Ok(None)
    }
}
