//! What Roost does with a store, against the habits of real ones.

mod bucket;

use futures::TryStreamExt;

use super::*;
use bucket::{Bucket, Habit};

const ODD_KEYS: [&str; 2] = ["files/log/3//x", "files/log/5/"];

fn names() -> Vec<String> {
    (0..10).map(|number| format!("log/{number}")).collect()
}

/// Returns a bucket with these names, odd keys among them, and a file of another folder.
async fn filled(habit: Habit) -> Arc<Bucket> {
    let bucket = Bucket::start(habit).await;
    let others = ODD_KEYS.into_iter().chain(["files/logs/1"]).map(str::to_owned);
    let keys = names().into_iter().map(|name| format!("files/{name}")).chain(others);
    bucket.files.lock().extend(keys.map(|key| (key, Vec::new())));
    bucket
}

async fn scanned(settings: &ObjectStorage) -> Result<Vec<String>, String> {
    let store = Store::connect(settings).await?;
    let names = store.scan("log").map_ok(|file| store.name(&file.location).unwrap().to_owned());
    names.try_collect().await.map_err(|error| store.explain(&error))
}

#[tokio::test]
async fn every_store_is_written_read_scanned_and_emptied() {
    use Habit::*;
    for habit in [Usual, SelfSigned, DemandsChecksums, RefusesChecksums, LacksBulkDeletion, Throttles, HangsUp] {
        let bucket = filled(habit).await;
        let store = Store::connect(&bucket.settings).await.unwrap();
        for content in [b"first", b"other"] {
            assert_eq!(store.write("log/7", content.to_vec()).await, Ok(()), "{habit:?}");
            assert_eq!(store.read("log/7").await, Ok(Some(content.to_vec())), "{habit:?}");
        }
        assert_eq!(scanned(&bucket.settings).await, Ok(names()), "{habit:?}");
        let first_pages = bucket.tokens.lock().iter().filter(|token| token.is_empty()).count();
        assert_eq!(first_pages, 1, "{habit:?}");
        for half in names().chunks(5) {
            let paths: Vec<Path> = half.iter().map(|name| store.path(name).unwrap()).collect();
            assert_eq!(store.delete(&paths).await, [], "{habit:?}");
        }
        assert_eq!(Vec::from_iter(bucket.files.lock().keys()), [ODD_KEYS[0], ODD_KEYS[1], "files/logs/1"], "{habit:?}");
    }
}

#[tokio::test]
async fn slow_pages_shrink() {
    let bucket = filled(Habit::SlowPages).await;
    let hasty = ObjectStorage { request_timeout_ms: 400, ..bucket.settings.clone() };
    assert_eq!(scanned(&hasty).await, Ok(names()));
    let small = ObjectStorage { list_page_keys: 3, ..bucket.settings.clone() };
    assert_eq!(scanned(&small).await, Ok(names()));
}

#[tokio::test]
async fn only_a_patient_listing_waits_for_a_busy_store() {
    let bucket = filled(Habit::Throttles).await;
    let store = Store::connect(&bucket.settings).await.unwrap();
    let error = store.list("log").try_collect::<Vec<_>>().await.unwrap_err();
    assert!(store.explain(&error).contains("SlowDown"), "{error}");
    bucket.tokens.lock().clear();
    assert_eq!(store.patient().list("log").try_collect::<Vec<_>>().await.unwrap().len(), names().len());
}

#[tokio::test]
async fn a_refusal_is_final_and_deletes_nothing() {
    for (habit, code) in [(Habit::DeniesAll, "AccessDenied"), (Habit::FindsNothing, "NoSuchBucket")] {
        let bucket = filled(habit).await;
        assert!(scanned(&bucket.settings).await.unwrap_err().contains(code));
        let store = Store::connect(&bucket.settings).await.unwrap();
        let left = store.delete(&[store.path("log/1").unwrap(), store.path("log/2").unwrap()]).await;
        assert!(left.len() == 2 && left.iter().all(|(_, why)| why.contains(code)), "{left:?}");
    }
}

#[tokio::test]
async fn a_certificate_must_be_listed_and_have_the_name() {
    let (bucket, other) = (filled(Habit::SelfSigned).await, filled(Habit::SelfSigned).await);
    let unlisted = ObjectStorage { ssl_ca_cert: other.settings.ssl_ca_cert.clone(), ..bucket.settings.clone() };
    let address = bucket.settings.address.as_str().replace("127.0.0.1", "localhost").parse().unwrap();
    for settings in [unlisted, ObjectStorage { address, ..bucket.settings.clone() }] {
        let error = scanned(&settings).await.unwrap_err();
        assert!(error.contains("invalid peer certificate"), "{error}");
    }
}

#[tokio::test]
async fn the_own_protocol_of_google_goes_to_the_configured_address() {
    let bucket = filled(Habit::Usual).await;
    let key = r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#;
    let cloud_provider = "gcpnative".to_owned();
    let google = ObjectStorage { cloud_provider, gcp_credential: Secret::new(key), ..bucket.settings.clone() };
    assert_eq!(scanned(&google).await, Ok(names()));
}

#[test]
fn a_refused_bulk_deletion_names_one_file_and_the_reason() {
    let refused = Error::PermissionDenied { path: ["a/1"; 1000].join(","), source: "AccessDenied".into() };
    let text = without_paths(refused).to_string();
    assert!(text.ends_with("for path a/1 and others: AccessDenied"), "{text}");
}
