//! Lists a prefix of a remote store page by page. A scan of millions of files will hit slow pages and throttling, so it
//! retries the failed page instead of starting over.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::path::Path;
use object_store::{Error, ListResult, ObjectMeta};
use parking_lot::Mutex;
use roost_config::ObjectStoreConfig;
use tokio::time::Instant;

use super::transport::{PageOutcome, PageTracker};

/// Multiples of the request timeout: for one response (by default a minute, as in Milvus), and for a page with retries.
const RESPONSE_TIMEOUT_FACTOR: u32 = 6;
const PAGE_TIMEOUT_FACTOR: u32 = 30;
const INITIAL_BACKOFF: Duration = Duration::from_millis(250);
/// The default page size of S3 and GCS. After timeouts the size shrinks, down to `PAGE_SIZE_MIN`.
const DEFAULT_PAGE_SIZE: usize = 1000;
const PAGE_SIZE_MIN: usize = 10;
/// The number of reduced pages after which the full page size is tried again.
pub(super) const PAGES_BEFORE_RESET: u32 = 200;
const EXAMPLES_MAX: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ListingKind {
    /// Fails on the first failed page.
    FailFast,
    Retrying,
    /// Like `Retrying`, but also counts invalid keys.
    Scan,
}

pub(super) struct StoreLister {
    store: Arc<dyn PaginatedListStore>,
    request_timeout: Duration,
    /// `None` uses the store's default.
    page_size: Option<usize>,
    /// A store that has never responded is more likely misconfigured than temporarily down.
    has_responded: AtomicBool,
    invalid_keys: Mutex<InvalidKeys>,
}

impl StoreLister {
    pub(super) fn new(store: Arc<dyn PaginatedListStore>, settings: &ObjectStoreConfig) -> Arc<Self> {
        Arc::new(StoreLister {
            store,
            request_timeout: settings.request_timeout(),
            page_size: Some(settings.list_page_keys).filter(|keys| *keys > 0),
            has_responded: AtomicBool::new(false),
            invalid_keys: Mutex::default(),
        })
    }

    pub(super) fn list(
        self: Arc<Self>,
        path: &Path,
        kind: ListingKind,
    ) -> BoxStream<'static, Result<ObjectMeta, Error>> {
        self.pages(path, None, kind).map_ok(|page| stream::iter(page.objects).map(Ok)).try_flatten().boxed()
    }

    /// With a delimiter, the pages contain common prefixes instead of the files under them.
    pub(super) fn pages(
        self: Arc<Self>,
        path: &Path,
        delimiter: Option<&'static str>,
        kind: ListingKind,
    ) -> BoxStream<'static, Result<ListResult, Error>> {
        let prefix = (!path.as_ref().is_empty()).then(|| format!("{path}/"));
        let page_size = self.page_size;
        let first = Listing { lister: self, prefix, delimiter, kind, page_size, pages: 0, token: None };
        let pages = stream::try_unfold(Some(first), |listing| async {
            let Some(listing) = listing else { return Ok::<_, Error>(None) };
            listing.advance().await.map(Some)
        });
        pages.boxed()
    }

    pub(super) fn take_invalid_keys(&self) -> InvalidKeys {
        std::mem::take(&mut self.invalid_keys.lock())
    }
}

/// Object keys that are not valid paths, such as `a//b`.
#[derive(Debug, Default)]
pub struct InvalidKeys {
    pub count: u64,
    /// The first few keys, still XML-escaped.
    pub examples: Vec<String>,
}

impl InvalidKeys {
    fn add(&mut self, keys: Vec<String>) {
        self.count += keys.len() as u64;
        self.examples.extend(keys);
        self.examples.truncate(EXAMPLES_MAX);
    }
}

struct Listing {
    lister: Arc<StoreLister>,
    prefix: Option<String>,
    delimiter: Option<&'static str>,
    kind: ListingKind,
    page_size: Option<usize>,
    /// The number of pages listed since the page size was last reduced.
    pages: u32,
    /// The continuation token for the next page.
    token: Option<String>,
}

impl Listing {
    /// Returns the next page, and the rest of the listing.
    async fn advance(mut self) -> Result<(ListResult, Option<Self>), Error> {
        let page = self.fetch_page().await?;
        self.token = page.page_token.filter(|token| !token.is_empty());
        Ok((page.result, self.token.is_some().then_some(self)))
    }

    async fn fetch_page(&mut self) -> Result<PaginatedListResult, Error> {
        let timeout = self.lister.request_timeout;
        let deadline = Instant::now() + PAGE_TIMEOUT_FACTOR * timeout;
        let mut backoff = INITIAL_BACKOFF;
        loop {
            let (error, outcome) = match self.request().await {
                (Ok(page), outcome) => {
                    self.record_success(outcome);
                    return Ok(page);
                }
                (Err(error), outcome) => (error, outcome),
            };
            if !self.is_retryable(&outcome) || Instant::now() + backoff > deadline {
                return Err(error);
            }
            if matches!(outcome, PageOutcome::TimedOut) {
                let keys = self.page_size.unwrap_or(DEFAULT_PAGE_SIZE);
                self.page_size = Some((keys / 4).max(PAGE_SIZE_MIN).min(keys));
                self.pages = 0;
            }
            tracing::info!(folder = self.prefix, ?outcome, page_keys = self.page_size, "listing a page again");
            tokio::time::sleep(backoff).await;
            backoff = timeout.min(2 * backoff);
        }
    }

    async fn request(&self) -> (Result<PaginatedListResult, Error>, PageOutcome) {
        let factor = if self.kind != ListingKind::FailFast { RESPONSE_TIMEOUT_FACTOR } else { 1 };
        let tracker = PageTracker { timeout: factor * self.lister.request_timeout, outcome: Arc::default() };
        let mut options = PaginatedListOptions {
            max_keys: self.page_size,
            page_token: self.token.clone(),
            delimiter: self.delimiter.map(Into::into),
            ..Default::default()
        };
        options.extensions.insert(tracker.clone());
        let page = self.lister.store.list_paginated(self.prefix.as_deref(), options).await;
        let outcome = std::mem::take(&mut *tracker.outcome.lock());
        (page, outcome)
    }

    fn record_success(&mut self, outcome: PageOutcome) {
        self.lister.has_responded.store(true, Ordering::Relaxed);
        self.pages = self.pages.saturating_add(1);
        if self.pages == PAGES_BEFORE_RESET {
            self.page_size = self.lister.page_size;
        }
        if let (PageOutcome::Listed { odd_keys: invalid_keys }, ListingKind::Scan) = (outcome, self.kind) {
            self.lister.invalid_keys.lock().add(invalid_keys);
        }
    }

    fn is_retryable(&self, outcome: &PageOutcome) -> bool {
        let is_transient = match outcome {
            PageOutcome::Throttled | PageOutcome::TimedOut => true,
            PageOutcome::Unreachable => self.lister.has_responded.load(Ordering::Relaxed),
            PageOutcome::Listed { .. } | PageOutcome::Refused => false,
        };
        is_transient && self.kind != ListingKind::FailFast
    }
}
