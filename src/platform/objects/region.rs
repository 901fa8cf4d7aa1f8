//! Discovers the region of an S3 bucket, as Milvus nodes do if none is configured. S3 rejects requests that are signed
//! for the wrong region.

use object_store::aws::AwsAuthorizer;
use object_store::client::{HttpConnector, HttpRequest, HttpRequestBody};
use roost_config::ObjectStoreConfig;

use super::clients::{self, DEFAULT_REGION};
use super::transport::StoreTransport;
use super::xml::element;

/// Returns `None` if discovery fails. The next regular request then reports the cause.
pub(super) async fn discover(settings: &ObjectStoreConfig, transport: &StoreTransport) -> Option<String> {
    let store = clients::s3_builder(settings, transport.clone()).ok()?.build().ok()?;
    let credential = store.credentials().get_credential().await.ok()?;
    let mut request = HttpRequest::new(HttpRequestBody::empty());
    *request.uri_mut() = format!("{}/?location=", clients::bucket_url(settings)).parse().ok()?;
    AwsAuthorizer::new(&credential, "s3", &clients::region(settings)).try_authorize(&mut request, None).ok()?;
    let client = transport.connect(&clients::options(settings)).ok()?;
    let (head, body) = client.execute(request).await.ok()?.into_parts();
    let header_region = head.headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
    let body = body.bytes().await.ok()?;
    let body = String::from_utf8_lossy(&body);
    let region = header_region.map(str::to_owned).or_else(|| parse_region(&body))?;
    // Validate the region, because it becomes part of a host name and a header.
    let is_valid = !region.is_empty() && region.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    is_valid.then_some(region)
}

/// Finds the region in a GetBucketLocation response, or in a wrong-region error.
fn parse_region(xml: &str) -> Option<String> {
    let Some(location) = element(xml, "LocationConstraint") else {
        return element(xml, "Region").map(|region| region.trim().to_owned());
    };
    let region = match location.trim() {
        "" => DEFAULT_REGION,
        "EU" => "eu-west-1",
        region => region,
    };
    Some(region.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_is_parsed_from_responses_and_errors() {
        for (xml, region) in [
            ("<LocationConstraint xmlns=\"x\">ap-south-1</LocationConstraint>", Some("ap-south-1")),
            ("<LocationConstraint xmlns=\"x\"/>\n", Some(DEFAULT_REGION)),
            ("<LocationConstraint>EU</LocationConstraint>", Some("eu-west-1")),
            ("<Error><Code>AuthorizationHeaderMalformed</Code><Region>home</Region></Error>", Some("home")),
            ("<Error><Code>AccessDenied</Code></Error>", None),
        ] {
            assert_eq!(parse_region(xml).as_deref(), region, "{xml}");
        }
    }
}
