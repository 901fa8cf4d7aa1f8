//! Tests of the storage client against mock buckets with the quirks of real stores.

use futures::TryStreamExt;
use testing::{MockBucket, StoreQuirk, with_every_store};

use super::*;

const INVALID_KEYS: [&str; 2] = ["files/log/3//x", "files/log/5/"];

fn names() -> Vec<String> {
    (0..10).map(|number| format!("log/{number}")).collect()
}

/// Returns a bucket with the files from `names`, some invalid keys, and a file under another prefix.
async fn filled_bucket(quirk: StoreQuirk) -> Arc<MockBucket> {
    let bucket = MockBucket::start(quirk).await;
    let others = INVALID_KEYS.into_iter().chain(["files/logs/1"]).map(str::to_owned);
    let keys = names().into_iter().map(|name| format!("files/{name}")).chain(others);
    bucket.files.lock().extend(keys.map(|key| (key, Vec::new())));
    bucket
}

async fn scan_names(settings: &ObjectStoreConfig) -> Result<Vec<String>, String> {
    let store = StorageClient::connect(settings).await?;
    let names = store.scan("log").map_ok(|file| store.relative_path(&file.location).unwrap().to_owned());
    names.try_collect().await.map_err(|error| store.format_error(&error))
}

#[tokio::test]
async fn every_store_is_written_read_scanned_and_emptied() {
    with_every_store(async |bucket| {
        let quirk = bucket.quirk;
        bucket.add(names());
        bucket.add(["log/3//x", "log/5/", "logs/1"]);
        let store = StorageClient::connect(&bucket.settings).await.unwrap();
        for content in [b"first", b"other"] {
            assert_eq!(store.write("log/7", content.to_vec()).await, Ok(()), "{quirk:?}");
            assert_eq!(store.read("log/7").await, Ok(Some(content.to_vec())), "{quirk:?}");
        }
        assert_eq!(scan_names(&bucket.settings).await, Ok(names()), "{quirk:?}");
        assert_eq!(store.list_dir("log").await.unwrap(), ["log/", "logs/"], "{quirk:?}");
        for half in names().chunks(5) {
            let paths: Vec<Path> = half.iter().map(|name| store.path(name).unwrap()).collect();
            assert_eq!(store.delete(&paths).await, [], "{quirk:?}");
        }
        assert_eq!(
            Vec::from_iter(bucket.files.lock().keys()),
            [INVALID_KEYS[0], INVALID_KEYS[1], "files/logs/1"],
            "{quirk:?}"
        );
    })
    .await;
}

#[tokio::test]
async fn a_scan_resumes_at_its_page_and_counts_odd_keys() {
    for quirk in [StoreQuirk::FailsMidListing, StoreQuirk::HangsUp] {
        let bucket = filled_bucket(quirk).await;
        let store = StorageClient::connect(&bucket.settings).await.unwrap();
        assert_eq!(store.scan("log").try_collect::<Vec<_>>().await.unwrap().len(), names().len(), "{quirk:?}");
        assert_eq!(bucket.tokens.lock().iter().filter(|token| token.is_empty()).count(), 1, "{quirk:?}");
        assert_eq!(store.take_invalid_keys().examples, INVALID_KEYS, "{quirk:?}");
    }
}

#[tokio::test]
async fn shrunk_pages_grow_back() {
    let bucket = MockBucket::start(StoreQuirk::TimesOutMidListing).await;
    let pages = listing::PAGES_BEFORE_RESET as usize;
    bucket.add((0..5 * pages).map(|number| format!("log/{number}")));
    assert_eq!(scan_names(&bucket.settings).await.unwrap().len(), 5 * pages);
    let mut sizes = bucket.page_sizes.lock().clone();
    sizes.dedup();
    assert_eq!(sizes, [1000, 250, 1000]);
}

#[tokio::test]
async fn slow_pages_shrink() {
    let bucket = filled_bucket(StoreQuirk::SlowPages).await;
    let hasty = ObjectStoreConfig { request_timeout_ms: 400, ..bucket.settings.clone() };
    assert_eq!(scan_names(&hasty).await, Ok(names()));
    let small = ObjectStoreConfig { list_page_keys: 3, ..bucket.settings.clone() };
    assert_eq!(scan_names(&small).await, Ok(names()));
}

#[tokio::test]
async fn only_a_retrying_listing_waits_for_a_failing_store() {
    let bucket = filled_bucket(StoreQuirk::FailsMidListing).await;
    let store = StorageClient::connect(&bucket.settings).await.unwrap();
    let error = store.list("log").try_collect::<Vec<_>>().await.unwrap_err();
    assert!(store.format_error(&error).contains("InternalError"), "{error}");
    bucket.tokens.lock().clear();
    assert_eq!(store.with_list_retries().list("log").try_collect::<Vec<_>>().await.unwrap().len(), names().len());
}

#[tokio::test]
async fn a_refusal_is_final_and_deletes_nothing() {
    for (quirk, code) in [(StoreQuirk::DeniesAll, "AccessDenied"), (StoreQuirk::FindsNothing, "NoSuchBucket")] {
        let bucket = filled_bucket(quirk).await;
        assert!(scan_names(&bucket.settings).await.unwrap_err().contains(code));
        let store = StorageClient::connect(&bucket.settings).await.unwrap();
        let left = store.delete(&[store.path("log/1").unwrap(), store.path("log/2").unwrap()]).await;
        assert!(left.len() == 2 && left.iter().all(|(_, reason)| reason.contains(code)), "{left:?}");
    }
}

#[tokio::test]
async fn a_certificate_must_be_listed_and_have_the_name() {
    let bucket = filled_bucket(StoreQuirk::SelfSigned).await;
    let other = filled_bucket(StoreQuirk::SelfSigned).await;
    let unlisted = ObjectStoreConfig { ssl_ca_cert: other.settings.ssl_ca_cert.clone(), ..bucket.settings.clone() };
    let address = bucket.settings.address.as_str().replace("127.0.0.1", "localhost").parse().unwrap();
    for settings in [unlisted, ObjectStoreConfig { address, ..bucket.settings.clone() }] {
        let error = scan_names(&settings).await.unwrap_err();
        assert!(error.contains("the certificate is not"), "{error}");
    }
}

#[tokio::test]
async fn native_gcs_uses_the_configured_address() {
    let bucket = filled_bucket(StoreQuirk::Usual).await;
    let key = r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#;
    let cloud_provider = "gcpnative".to_owned();
    let google = ObjectStoreConfig { cloud_provider, gcp_credential: Secret::new(key), ..bucket.settings.clone() };
    assert_eq!(scan_names(&google).await, Ok(names()));
}

#[test]
fn a_refused_bulk_deletion_names_one_file_and_the_reason() {
    let refused = Error::PermissionDenied { path: ["a/1"; 1000].join(","), source: "AccessDenied".into() };
    let text = truncate_paths(refused).to_string();
    assert!(text.ends_with("for path a/1 and others: AccessDenied"), "{text}");
}

#[tokio::test]
async fn client_picks_up_rotated_keys_and_ca() {
    use roost_config::{Config, LiveConfig};
    let bucket = filled_bucket(StoreQuirk::SelfSigned).await;
    let ca = tempfile::NamedTempFile::new().unwrap();
    let object_storage = ObjectStoreConfig { ssl_ca_cert: ca.path().display().to_string(), ..bucket.settings.clone() };
    let mut config = Config { object_storage, ..Config::default() };
    let live = LiveConfig::new(config.clone());
    let store = StorageClient::connect(&config.object_storage).await.unwrap();
    assert!(store.read("log/1").await.unwrap_err().contains("object_storage.ssl_ca_cert"));

    std::fs::copy(&bucket.settings.ssl_ca_cert, &ca).unwrap();
    config.object_storage.access_key_id = Secret::new("second");
    live.replace(config);
    let trusted = async { while store.read("log/1").await.is_err() {} };
    tokio::time::timeout(std::time::Duration::from_secs(60), trusted).await.unwrap();
    assert!(bucket.last_headers.lock().contains("Credential=second/"));
    assert!(!store.format_error(&Error::Generic { store: "S3", source: "second".into() }).contains("second"));
}
