//! Copies an import's idempotency key from its header into its options. Proxies before Milvus 2.6.24 and 3.0.2 drop the
//! header, so a retry through them would import the rows again.

use bytes::{BufMut, Bytes};
use http::{HeaderMap, header};
use roost_cluster::rpc::fields::FRAME_HEADER_LEN;
use roost_cluster::rpc::idempotency::{self, IMPORT_OPTION};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::KeyValuePair;
use serde_json::{Map, Value};

use super::relay::{ForwardedRequest, declared_length};

const GRPC_PATH: &str = "/milvus.proto.milvus.MilvusService/Import";
const REST_PATH: &str = "/v2/vectordb/jobs/import/create";
/// `milvus.ImportRequest.options`.
const OPTIONS_FIELD: u32 = 6;

/// Leaves other requests unchanged, and also malformed ones, which the proxy rejects.
pub(super) fn copy_to_options(call: &mut ForwardedRequest<'_>, headers: &mut HeaderMap) -> Result<(), Rejection> {
    let Some(key) = idempotency::key(headers) else { return Ok(()) };
    let changed = match call.parts.uri.path() {
        GRPC_PATH => with_grpc_option(&call.prefix, key),
        REST_PATH if call.tail.is_some() => {
            let detail = "an import with an idempotency key may have 1 MiB of JSON; split its files".to_owned();
            return Err(Rejection::ParameterTooLarge { detail });
        }
        REST_PATH => with_json_option(&call.prefix, key),
        _ => None,
    };
    if let Some(prefix) = changed {
        call.prefix = prefix;
        headers.remove(header::CONTENT_LENGTH);
    }
    Ok(())
}

/// Puts the option at the start of the message, because its end may not have arrived yet. The ingress has already
/// decompressed it.
fn with_grpc_option(prefix: &[u8], key: String) -> Option<Bytes> {
    let mut option = Vec::new();
    prost::encoding::message::encode(
        OPTIONS_FIELD,
        &KeyValuePair { key: IMPORT_OPTION.into(), value: key },
        &mut option,
    );
    let length = declared_length(prefix)?.checked_add(u32::try_from(option.len()).ok()?)?;
    let mut changed = vec![*prefix.first()?];
    changed.put_u32(length);
    changed.extend(option);
    changed.extend(prefix.get(FRAME_HEADER_LEN..)?);
    Some(changed.into())
}

fn with_json_option(body: &[u8], key: String) -> Option<Bytes> {
    let mut request: Map<String, Value> = serde_json::from_slice(body).ok()?;
    let options = request.entry("options").or_insert(Value::Null);
    if options.is_null() {
        *options = Map::new().into();
    }
    options.as_object_mut()?.insert(IMPORT_OPTION.to_owned(), key.into());
    Some(Value::Object(request).to_string().into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::ProxyProtocol;
    use super::*;

    /// Returns the body that a proxy gets.
    fn forwarded(path: &str, key: &str, body: &str) -> String {
        let request = http::Request::post(path).header("Idempotency-Key", key).header("Content-Length", body.len());
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let mut call = ForwardedRequest {
            protocol: ProxyProtocol::Rest,
            parts: &parts,
            prefix: body.to_owned().into(),
            tail: None,
            idempotent: false,
            require_auth: false,
        };
        let mut headers = parts.headers.clone();
        copy_to_options(&mut call, &mut headers).unwrap();
        assert_eq!(headers.contains_key(header::CONTENT_LENGTH), call.prefix == body);
        String::from_utf8(call.prefix.to_vec()).unwrap()
    }

    #[test]
    fn the_key_of_a_rest_import_becomes_an_option() {
        let parsed = |body: &str| serde_json::from_str::<Value>(&forwarded(REST_PATH, "k", body)).unwrap();
        let expected = json!({ "files": [["a"]], "options": { "idempotency_key": "k" } });
        assert_eq!(parsed(r#"{"files": [["a"]]}"#), expected);
        assert_eq!(parsed(r#"{"files": [["a"]], "options": null}"#), expected);
        assert_eq!(
            parsed(r#"{"options": {"sep": ";"}}"#),
            json!({ "options": { "sep": ";", "idempotency_key": "k" } })
        );
    }

    #[test]
    fn other_requests_stay_as_they_are() {
        for (path, key, body) in [
            (REST_PATH, "", "{ }"),
            (REST_PATH, "k", "{"),
            (REST_PATH, "k", r#"{"options": 1}"#),
            (GRPC_PATH, "k", "abc"),
            ("/v2/vectordb/entities/insert", "k", "{ }"),
        ] {
            assert_eq!(forwarded(path, key, body), body);
        }
    }
}
