//! Lists a folder of a remote store page by page. A scan of millions of files meets slow pages and throttling, so it
//! repeats the page that has failed and never begins again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::path::Path;
use object_store::{Error, ObjectMeta};
use tokio::time::Instant;

use super::transport::{PageOutcome, PageWatch};
use crate::config::ObjectStorage;

/// A scan's waits, in timeouts of a request: for one answer, which is Milvus' minute by default, and for one page.
const ANSWER_TIMEOUTS: u32 = 6;
const PAGE_TIMEOUTS: u32 = 30;
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// The size of a page at S3 and Google, and the least to which a slow one shrinks.
const USUAL_PAGE_KEYS: usize = 1000;
const PAGE_KEYS_MIN: usize = 10;
/// After so many pages, the full size is tried again.
const SHRUNK_PAGES: u32 = 200;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ListingKind {
    /// Fails with its first failed page.
    Quick,
    Patient,
    /// Is patient, and reports odd keys.
    Scan,
}

pub(super) struct StoreLister {
    store: Arc<dyn PaginatedListStore>,
    request_timeout: Duration,
    /// `None`: the store's own size.
    page_keys: Option<usize>,
    /// A store that has never answered is more likely misnamed than away for a moment.
    has_answered: AtomicBool,
}

impl StoreLister {
    pub(super) fn new(store: Arc<dyn PaginatedListStore>, settings: &ObjectStorage) -> Arc<Self> {
        Arc::new(StoreLister {
            store,
            request_timeout: settings.request_timeout(),
            page_keys: Some(settings.list_page_keys).filter(|keys| *keys > 0),
            has_answered: AtomicBool::new(false),
        })
    }

    pub(super) fn list(
        self: Arc<Self>,
        folder: &Path,
        kind: ListingKind,
    ) -> BoxStream<'static, Result<ObjectMeta, Error>> {
        let prefix = (!folder.as_ref().is_empty()).then(|| format!("{folder}/"));
        let page_keys = self.page_keys;
        let first = Listing { lister: self, prefix, kind, page_keys, pages: 0, token: None, odd: OddKeys::default() };
        let pages = stream::try_unfold(Some(first), |listing| async {
            let Some(listing) = listing else { return Ok::<_, Error>(None) };
            listing.advance().await.map(Some)
        });
        pages.map_ok(|files| stream::iter(files).map(Ok)).try_flatten().boxed()
    }
}

#[derive(Default)]
struct OddKeys {
    count: usize,
    example: Option<String>,
}

struct Listing {
    lister: Arc<StoreLister>,
    prefix: Option<String>,
    kind: ListingKind,
    page_keys: Option<usize>,
    /// Since the size has last shrunk.
    pages: u32,
    /// Names the next page.
    token: Option<String>,
    odd: OddKeys,
}

impl Listing {
    /// Returns the files of the next page, and the rest of the listing.
    async fn advance(mut self) -> Result<(Vec<ObjectMeta>, Option<Self>), Error> {
        let page = self.page().await?;
        self.token = page.page_token.filter(|token| !token.is_empty());
        let is_over = self.token.is_none();
        if is_over && self.odd.count > 0 && self.kind == ListingKind::Scan {
            let OddKeys { count, example } = &self.odd;
            tracing::warn!(folder = self.prefix, count, ?example, "keys that are no file names are left alone");
        }
        Ok((page.result.objects, (!is_over).then_some(self)))
    }

    async fn page(&mut self) -> Result<PaginatedListResult, Error> {
        let timeout = self.lister.request_timeout;
        let deadline = Instant::now() + PAGE_TIMEOUTS * timeout;
        let mut pause = FIRST_PAUSE;
        loop {
            let (error, outcome) = match self.request().await {
                (Ok(page), outcome) => {
                    self.note(outcome);
                    return Ok(page);
                }
                (Err(error), outcome) => (error, outcome),
            };
            if !self.may_repeat(&outcome) || Instant::now() + pause > deadline {
                return Err(error);
            }
            if matches!(outcome, PageOutcome::TimedOut) {
                let keys = self.page_keys.unwrap_or(USUAL_PAGE_KEYS);
                self.page_keys = Some((keys / 4).max(PAGE_KEYS_MIN).min(keys));
                self.pages = 0;
            }
            tracing::info!(folder = self.prefix, ?outcome, page_keys = self.page_keys, "listing a page again");
            tokio::time::sleep(pause).await;
            pause = timeout.min(2 * pause);
        }
    }

    async fn request(&self) -> (Result<PaginatedListResult, Error>, PageOutcome) {
        let timeouts = if self.kind != ListingKind::Quick { ANSWER_TIMEOUTS } else { 1 };
        let watch = PageWatch { wait: timeouts * self.lister.request_timeout, outcome: Arc::default() };
        let mut options =
            PaginatedListOptions { max_keys: self.page_keys, page_token: self.token.clone(), ..Default::default() };
        options.extensions.insert(watch.clone());
        let page = self.lister.store.list_paginated(self.prefix.as_deref(), options).await;
        let outcome = std::mem::take(&mut *watch.outcome.lock());
        (page, outcome)
    }

    fn note(&mut self, outcome: PageOutcome) {
        self.lister.has_answered.store(true, Ordering::Relaxed);
        self.pages = self.pages.saturating_add(1);
        if self.pages == SHRUNK_PAGES {
            self.page_keys = self.lister.page_keys;
        }
        if let PageOutcome::Listed { mut odd_keys } = outcome {
            self.odd.count += odd_keys.len();
            self.odd.example = self.odd.example.take().or(odd_keys.pop());
        }
    }

    fn may_repeat(&self, outcome: &PageOutcome) -> bool {
        let is_passing = match outcome {
            PageOutcome::Throttled | PageOutcome::TimedOut => true,
            PageOutcome::Unreachable => self.lister.has_answered.load(Ordering::Relaxed),
            PageOutcome::Listed { .. } | PageOutcome::Refused => false,
        };
        is_passing && self.kind != ListingKind::Quick
    }
}
