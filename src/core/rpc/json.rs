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

use super::fields::FRAME_HEADER;

/// Replies have the field names of the protocol and omit default values, as in etcd.
const WRITTEN: SerializeOptions = SerializeOptions::new().use_proto_field_name(true);
/// Requests may have unknown fields, as in etcd.
const READ: DeserializeOptions = DeserializeOptions::new().deny_unknown_fields(false);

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

    /// Returns the path of the method in gRPC.
    pub fn path(&self) -> String {
        format!("/{}/{}", self.method.parent_service().full_name(), self.method.name())
    }

    pub fn client_streaming(&self) -> bool {
        self.method.is_client_streaming()
    }

    pub fn streams(&self) -> bool {
        self.method.is_client_streaming() || self.method.is_server_streaming()
    }

    /// Converts a request, and adds gRPC's header. An empty text and `null` are requests without fields. Text after the
    /// first value is ignored, as in etcd.
    pub fn request(&self, text: &[u8]) -> Result<Bytes, String> {
        let mut values = serde_json::Deserializer::from_slice(text).into_iter::<Value>();
        let message = match values.next() {
            None | Some(Ok(Value::Null)) => DynamicMessage::new(self.method.input()),
            Some(Ok(value)) => {
                check(&value, &self.method.input())?;
                DynamicMessage::deserialize_with_options(self.method.input(), value, &READ)
                    .map_err(|error| error.to_string())?
            }
            Some(Err(error)) if error.classify() == Category::Eof => return Err("unexpected end of JSON".to_owned()),
            Some(Err(error)) => return Err(error.to_string()),
        };
        let length = message.encoded_len();
        let mut framed = BytesMut::with_capacity(FRAME_HEADER + length);
        framed.put_u8(0); // not compressed
        framed.put_u32(u32::try_from(length).map_err(|_| "the request is too long".to_owned())?);
        message.encode(&mut framed).map_err(|error| error.to_string())?;
        Ok(framed.freeze())
    }

    /// Converts a reply, and appends it to `text`.
    pub fn reply(&self, message: Bytes, text: &mut Vec<u8>) -> Result<(), String> {
        let reply = DynamicMessage::decode(self.method.output(), message).map_err(|error| error.to_string())?;
        let mut writer = serde_json::Serializer::new(text);
        reply.serialize_with_options(&mut writer, &WRITTEN).map_err(|error| error.to_string())
    }
}

/// Rejects values that would silently get another meaning. `{"key": "foo"}`, a common mistake, would otherwise name
/// another key, as bytes are base64. An unknown name of an enum's value would be ignored.
fn check(value: &Value, message: &MessageDescriptor) -> Result<(), String> {
    let Value::Object(fields) = value else { return Ok(()) };
    for (name, value) in fields {
        let known = message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name));
        let Some(field) = known else { continue };
        let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        match field.kind() {
            Kind::Message(inner) => values.iter().try_for_each(|value| check(value, &inner))?,
            Kind::Bytes => {
                for text in values.iter().filter_map(Value::as_str) {
                    let wrong = |error| format!("{name}: not base64: {error}");
                    BASE64_STANDARD.decode(text).map_err(wrong)?;
                }
            }
            Kind::Enum(known) => {
                let mut names = values.iter().filter_map(Value::as_str);
                if let Some(unknown) = names.find(|name| known.get_value_by_name(name).is_none()) {
                    return Err(format!("{name}: unknown value \"{unknown}\" for enum {}", known.full_name()));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Splits a stream of JSON objects.
#[derive(Debug, Default)]
pub struct JsonObjects {
    buffer: BytesMut,
    looked_at: usize,
    depth: usize,
    in_text: bool,
    escaped: bool,
}

impl JsonObjects {
    pub fn push(&mut self, more: &[u8]) {
        self.buffer.extend_from_slice(more);
    }

    /// Returns the number of bytes that wait for the end of an object.
    pub fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Returns whether no object has begun.
    pub fn is_empty(&self) -> bool {
        self.depth == 0
    }

    /// Returns the next object once it is complete.
    pub fn take_next(&mut self) -> Result<Option<Bytes>, String> {
        while let Some(&byte) = self.buffer.get(self.looked_at) {
            self.looked_at += 1;
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' if self.in_text => self.escaped = true,
                b'"' if self.depth > 0 => self.in_text = !self.in_text,
                _ if self.in_text => {}
                b'{' => self.depth += 1,
                b'[' if self.depth > 0 => self.depth += 1,
                b'}' | b']' if self.depth > 0 => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        let object = self.buffer.split_to(std::mem::take(&mut self.looked_at));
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
