//! Who may use the routes, and what the audit log says about them. The rules for addresses are tested at the guard.

use parking_lot::Mutex;
use tracing::Dispatch;
use tracing::subscriber::NoSubscriber;

use super::garbage::paused_collections;
use super::*;

const PAUSE: &str = "datacoord/garbage_collection/pause?pause_seconds=60";

#[tokio::test(flavor = "multi_thread")]
async fn a_web_page_changes_nothing() {
    let nodes = cluster().await;
    for header in ["Origin: null", "Referer: http://page.test/", "Sec-Fetch-Site: cross-site", "User-Agent: Mozilla/5"]
    {
        assert_rejected(http_request(&nodes[1], "GET", PAUSE, &format!("{header}\r\n"), "").await, 403, "browsers");
    }
    assert!(paused_collections(&nodes[0]).await.is_empty());
    assert_eq!(http_request(&nodes[1], "GET", PAUSE, "User-Agent: req/v3\r\n", "").await.0, 200);
    assert_eq!(paused_collections(&nodes[0]).await, [0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_has_a_limit() {
    let nodes = cluster().await;
    assert_rejected(http_request(&nodes[1], "PUT", "data_gc", "", &" ".repeat((256 << 10) + 1)).await, 413, "at most");
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl std::io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Log {
    /// Returns a runtime whose threads write here.
    fn runtime(&self) -> tokio::runtime::Runtime {
        let log = self.clone();
        let dispatch =
            Dispatch::new(tracing_subscriber::fmt().with_ansi(false).with_writer(move || log.clone()).finish());
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.on_thread_start(move || std::mem::forget(tracing::dispatcher::set_default(&dispatch)));
        builder.enable_all().build().unwrap()
    }

    async fn line_with(&self, text: &str) -> String {
        let find = || String::from_utf8_lossy(&self.0.lock()).lines().find(|one| one.contains(text)).map(str::to_owned);
        let waiting = async {
            loop {
                if let Some(line) = find() {
                    return line;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), waiting).await.unwrap()
    }
}

#[test]
fn the_audit_log_names_the_caller_and_its_proof() {
    // With a single subscriber, tracing would let another test's thread turn an event off for all threads.
    let _second = Dispatch::new(NoSubscriber::default());
    let log = Log::default();
    log.runtime().block_on(async {
        let nodes = cluster().await;
        assert_eq!(http_request(&nodes[1], "GET", PAUSE, "Origin: null\r\n", "").await.0, 403);
        let denied = log.line_with("outcome=\"denied\"").await;
        assert!(denied.contains("/management/datacoord/garbage_collection/pause"), "{denied}");

        let mut stream = TcpStream::connect(&nodes[1].http).await.unwrap();
        let request = format!("GET /management/{PAUSE} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {SECRET}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let line = log.line_with("GcControl").await;
        let caller = format!("proof=\"secret\" source={} ", stream.local_addr().unwrap());
        assert!(line.contains(&caller) && line.contains("outcome=\"done\"") && !line.contains(SECRET), "{line}");
    });
}
