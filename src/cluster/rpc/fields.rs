//! Reads individual protobuf fields by number, without decoding the whole request. Checks need only one or two names
//! from a message that may be megabytes long, and the service decodes the message later anyway.

use prost::encoding::{WireType, decode_key, decode_varint};

/// The bytes are not a protobuf message. The service's decoder rejects them too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode the request")]
pub struct MalformedMessage;

/// Size of a gRPC message's compression flag and length.
pub const FRAME_HEADER_LEN: usize = 5;

/// Returns the message of a unary call's body, or `None` if it is compressed, incomplete, or not the only one.
pub fn unframe(body: &[u8]) -> Option<&[u8]> {
    let (header, message) = body.split_at_checked(FRAME_HEADER_LEN)?;
    let (flag, length) = header.split_first()?;
    let length = u32::from_be_bytes(length.try_into().ok()?);
    (*flag == 0 && usize::try_from(length) == Ok(message.len())).then_some(message)
}

/// Returns the body of a unary call or reply with this uncompressed message.
pub fn frame(message: &[u8]) -> bytes::Bytes {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0][..], &length.to_be_bytes(), message].concat().into()
}

/// Maximum number of occurrences of a field. Each may take only two bytes on the wire, but 16 bytes in the result.
const OCCURRENCES_MAX: usize = 1 << 18;

/// Returns all occurrences of a length-delimited field in order. For a field that is not repeated, the last one counts.
/// A message with too many of them counts as malformed.
pub fn occurrences(message: &[u8], number: u32) -> Result<Vec<&[u8]>, MalformedMessage> {
    let mut values = Vec::new();
    scan(message, |field, value| {
        if field == number
            && values.len() <= OCCURRENCES_MAX
            && let Value::Bytes(bytes) = value
        {
            values.push(bytes);
        }
    })?;
    if values.len() > OCCURRENCES_MAX { Err(MalformedMessage) } else { Ok(values) }
}

/// Returns an integer field that is not repeated, or 0 if it is missing.
pub fn integer(message: &[u8], number: u32) -> Result<i64, MalformedMessage> {
    let mut last = 0;
    scan(message, |field, value| {
        if field == number
            && let Value::Varint(varint) = value
        {
            last = varint.cast_signed();
        }
    })?;
    Ok(last)
}

/// The value of a field, as far as this module needs it.
enum Value<'m> {
    Varint(u64),
    Bytes(&'m [u8]),
    Fixed,
}

/// Calls `visit` for every field in order.
fn scan<'m>(message: &'m [u8], mut visit: impl FnMut(u32, Value<'m>)) -> Result<(), MalformedMessage> {
    let mut rest = message;
    while !rest.is_empty() {
        let (field, wire_type) = decode_key(&mut rest).map_err(|_| MalformedMessage)?;
        let mut varint = || decode_varint(&mut rest).map_err(|_| MalformedMessage);
        let (length, fixed) = match wire_type {
            WireType::Varint => {
                visit(field, Value::Varint(varint()?));
                continue;
            }
            WireType::ThirtyTwoBit => (4, true),
            WireType::SixtyFourBit => (8, true),
            WireType::LengthDelimited => (usize::try_from(varint()?).map_err(|_| MalformedMessage)?, false),
            // Milvus' messages have no groups.
            WireType::StartGroup | WireType::EndGroup => return Err(MalformedMessage),
        };
        let (bytes, tail) = rest.split_at_checked(length).ok_or(MalformedMessage)?;
        visit(field, if fixed { Value::Fixed } else { Value::Bytes(bytes) });
        rest = tail;
    }
    Ok(())
}

/// Returns the message in a field, if present.
pub fn field(message: &[u8], number: u32) -> Option<&[u8]> {
    last_occurrence(message, number).ok()?
}

fn last_occurrence(message: &[u8], number: u32) -> Result<Option<&[u8]>, MalformedMessage> {
    let mut last = None;
    scan(message, |field, value| {
        if field == number
            && let Value::Bytes(bytes) = value
        {
            last = Some(bytes);
        }
    })?;
    Ok(last)
}

fn utf8(bytes: &[u8]) -> Result<&str, MalformedMessage> {
    std::str::from_utf8(bytes).map_err(|_| MalformedMessage)
}

/// Returns a string field from the start of a message, or an empty string if it is not among these bytes.
pub fn string_in_prefix(prefix: &[u8], number: u32) -> &str {
    let mut last = "";
    // The last field is cut off.
    _ = scan(prefix, |field, value| {
        if field == number
            && let Value::Bytes(bytes) = value
        {
            last = utf8(bytes).unwrap_or_default();
        }
    });
    last
}

/// Returns all occurrences of a string field.
pub fn strings(message: &[u8], number: u32) -> Result<Vec<&str>, MalformedMessage> {
    occurrences(message, number)?.into_iter().map(utf8).collect()
}

/// Returns a singular string field, or an empty string if it is missing.
pub fn string(message: &[u8], number: u32) -> Result<&str, MalformedMessage> {
    utf8(last_occurrence(message, number)?.unwrap_or_default())
}

/// Returns the string field `inner` of the message in field `outer`. Several occurrences of a message are merged.
pub fn nested_string(message: &[u8], outer: u32, inner: u32) -> Result<&str, MalformedMessage> {
    let mut last = "";
    for part in occurrences(message, outer)? {
        if let Some(bytes) = last_occurrence(part, inner)? {
            last = utf8(bytes)?;
        }
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;
    use roost_state_machine::pb::milvus::{CreateCollectionRequest, SelectUserRequest, UserEntity};

    use super::*;

    #[test]
    fn fields_agree_with_prost() {
        let user = |name: &str| Some(UserEntity { name: name.into() });
        let request = SelectUserRequest { user: user("a"), include_role_info: true, ..Default::default() };
        let mut bytes = request.encode_to_vec();
        bytes.extend(SelectUserRequest { user: user("b"), ..Default::default() }.encode_to_vec());
        assert_eq!(nested_string(&bytes, 2, 1), Ok("b"));
        assert_eq!(SelectUserRequest::decode(&*bytes).unwrap().user, user("b"));
        assert_eq!(string(&[], 3), Ok(""));
        assert_eq!((integer(&[0x20, 7, 0x20, 9], 4), integer(&[0x20, 7], 3)), (Ok(9), Ok(0)));
        assert_eq!(unframe(&[0, 0, 0, 0, 1, 7]), Some(&[7][..]));
        for wrong in [&[][..], &[0, 0, 0], &[1, 0, 0, 0, 1, 7], &[0, 0, 0, 0, 2, 7], &[0, 0, 0, 0, 1, 7, 7]] {
            assert_eq!(unframe(wrong), None);
        }
    }

    #[test]
    fn too_many_occurrences_of_a_field_are_malformed() {
        let empty_texts = |count: usize| [0x1a, 0].repeat(count);
        assert_eq!(strings(&empty_texts(OCCURRENCES_MAX), 3).map(|values| values.len()), Ok(OCCURRENCES_MAX));
        assert_eq!(strings(&empty_texts(OCCURRENCES_MAX + 1), 3), Err(MalformedMessage));
        assert_eq!(string(&empty_texts(OCCURRENCES_MAX + 1), 3), Ok(""), "the handler would take the last one too");
    }

    proptest! {
        /// Fields are found in all bytes that prost decodes; bytes that prost rejects never cause a panic.
        #[test]
        fn any_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let values = string(&bytes, 3);
            if let (Ok(request), Ok(name)) = (CreateCollectionRequest::decode(&*bytes), values) {
                prop_assert_eq!(request.collection_name, name);
            }
        }

        #[test]
        fn any_request(db_name in ".*", collection_name in ".*", schema: Vec<u8>, shards_num: i32) {
            let unset = CreateCollectionRequest::default();
            let request = CreateCollectionRequest { db_name, collection_name, schema, shards_num, ..unset };
            let bytes = request.encode_to_vec();
            prop_assert_eq!(string(&bytes, 2), Ok(request.db_name.as_str()));
            prop_assert_eq!(string(&bytes, 3), Ok(request.collection_name.as_str()));
        }
    }
}
