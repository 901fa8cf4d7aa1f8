//! Lists a folder of a remote store page by page. A scan of millions of files meets slow pages and throttling, so it
//! repeats the page that has failed and never begins again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::path::Path;
use object_store::{Error, ListResult, ObjectMeta};
use parking_lot::Mutex;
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
pub(super) const SHRUNK_PAGES: u32 = 200;
const ODD_EXAMPLES_MAX: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ListingKind {
    /// Fails with its first failed page.
    Quick,
    Patient,
    /// Is patient, and counts odd keys.
    Scan,
}

pub(super) struct StoreLister {
    store: Arc<dyn PaginatedListStore>,
    request_timeout: Duration,
    /// `None`: the store's own size.
    page_keys: Option<usize>,
    /// A store that has never answered is more likely misnamed than away for a moment.
    has_answered: AtomicBool,
    odd_keys: Mutex<OddKeys>,
}

impl StoreLister {
    pub(super) fn new(store: Arc<dyn PaginatedListStore>, settings: &ObjectStorage) -> Arc<Self> {
        Arc::new(StoreLister {
            store,
            request_timeout: settings.request_timeout(),
            page_keys: Some(settings.list_page_keys).filter(|keys| *keys > 0),
            has_answered: AtomicBool::new(false),
            odd_keys: Mutex::default(),
        })
    }

    pub(super) fn list(
        self: Arc<Self>,
        folder: &Path,
        kind: ListingKind,
    ) -> BoxStream<'static, Result<ObjectMeta, Error>> {
        self.pages(folder, None, kind).map_ok(|page| stream::iter(page.objects).map(Ok)).try_flatten().boxed()
    }

    /// With a delimiter, the pages have the subfolders in place of their files.
    pub(super) fn pages(
        self: Arc<Self>,
        folder: &Path,
        delimiter: Option<&'static str>,
        kind: ListingKind,
    ) -> BoxStream<'static, Result<ListResult, Error>> {
        let prefix = (!folder.as_ref().is_empty()).then(|| format!("{folder}/"));
        let page_keys = self.page_keys;
        let first = Listing { lister: self, prefix, delimiter, kind, page_keys, pages: 0, token: None };
        let pages = stream::try_unfold(Some(first), |listing| async {
            let Some(listing) = listing else { return Ok::<_, Error>(None) };
            listing.advance().await.map(Some)
        });
        pages.boxed()
    }

    pub(super) fn take_odd_keys(&self) -> OddKeys {
        std::mem::take(&mut self.odd_keys.lock())
    }
}

/// Keys that are no file names, such as `a//b`.
#[derive(Debug, Default)]
pub struct OddKeys {
    pub count: u64,
    /// The first ones, as the store's XML spells them.
    pub examples: Vec<String>,
}

impl OddKeys {
    fn add(&mut self, keys: Vec<String>) {
        self.count += keys.len() as u64;
        self.examples.extend(keys);
        self.examples.truncate(ODD_EXAMPLES_MAX);
    }
}

struct Listing {
    lister: Arc<StoreLister>,
    prefix: Option<String>,
    delimiter: Option<&'static str>,
    kind: ListingKind,
    page_keys: Option<usize>,
    /// Since the size has last shrunk.
    pages: u32,
    /// Names the next page.
    token: Option<String>,
}

impl Listing {
    /// Returns the next page, and the rest of the listing.
    async fn advance(mut self) -> Result<(ListResult, Option<Self>), Error> {
        let page = self.page().await?;
        self.token = page.page_token.filter(|token| !token.is_empty());
        Ok((page.result, self.token.is_some().then_some(self)))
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
        let mut options = PaginatedListOptions {
            max_keys: self.page_keys,
            page_token: self.token.clone(),
            delimiter: self.delimiter.map(Into::into),
            ..Default::default()
        };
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
        if let (PageOutcome::Listed { odd_keys }, ListingKind::Scan) = (outcome, self.kind) {
            self.lister.odd_keys.lock().add(odd_keys);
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
