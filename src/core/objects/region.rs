//! Asks a store of S3 for the region of its bucket, as Milvus' nodes do if none is set. The store refuses requests that
//! are signed for another region.

use object_store::aws::AwsAuthorizer;
use object_store::client::{HttpConnector, HttpRequest, HttpRequestBody};

use super::clients::{self, USUAL_REGION};
use super::transport::StoreTransport;
use super::xml::element;
use crate::config::ObjectStorage;

/// Returns `None` if the store does not tell. The next request then shows why.
pub(super) async fn discover(settings: &ObjectStorage, transport: &StoreTransport) -> Option<String> {
    let store = clients::s3(settings, transport.clone()).ok()?.build().ok()?;
    let credential = store.credentials().get_credential().await.ok()?;
    let mut request = HttpRequest::new(HttpRequestBody::empty());
    *request.uri_mut() = format!("{}/?location=", clients::bucket_url(settings)).parse().ok()?;
    AwsAuthorizer::new(&credential, "s3", &clients::region(settings)).try_authorize(&mut request, None).ok()?;
    let client = transport.connect(&clients::options(settings)).ok()?;
    let (head, body) = client.execute(request).await.ok()?.into_parts();
    let in_header = head.headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
    let body = body.bytes().await.ok()?;
    let body = String::from_utf8_lossy(&body);
    let region = in_header.or_else(|| named_in(&body))?;
    // It becomes part of a host name and of a header.
    let is_name = !region.is_empty() && region.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    is_name.then(|| region.to_owned())
}

/// Finds the region in the answer, or in the refusal of a request for another region.
fn named_in(xml: &str) -> Option<&str> {
    match element(xml, "LocationConstraint").map(str::trim) {
        Some("") => Some(USUAL_REGION),
        Some("EU") => Some("eu-west-1"),
        location => location.or_else(|| element(xml, "Region").map(str::trim)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_and_refusals_name_the_region() {
        for (xml, region) in [
            ("<LocationConstraint xmlns=\"x\">ap-south-1</LocationConstraint>", Some("ap-south-1")),
            ("<LocationConstraint xmlns=\"x\"/>\n", Some(USUAL_REGION)),
            ("<LocationConstraint>EU</LocationConstraint>", Some("eu-west-1")),
            ("<Error><Code>AuthorizationHeaderMalformed</Code><Region>home</Region></Error>", Some("home")),
            ("<Error><Code>AccessDenied</Code></Error>", None),
        ] {
            assert_eq!(named_in(xml), region, "{xml}");
        }
    }
}
