// SPDX-License-Identifier: Apache-2.0
//! Tests of a manually fed fetch: its memory use and what its readers see.

use larder_core::{ContentId, MemoryBudget};
use larder_pages::PutRejection;

use super::*;

/// Number of pages in the test content: three windows.
const PAGES: u32 = (3 * WINDOW / PAGE_SIZE) as u32;

/// A fetch of an entire content whose pages are published manually.
struct FetchFixture {
    fetch: Arc<Fetch>,
    budget: MemoryBudget,
    published: u32,
}

impl FetchFixture {
    fn new() -> Self {
        Self::with_urgency(Urgency::Foreground)
    }

    fn with_urgency(urgency: Urgency) -> Self {
        let length = u64::from(PAGES) * PAGE_SIZE;
        let range = ByteRange::new(0, length);
        let priority = Priority::new(urgency);
        let fetch = Fetch::new(FileContent { id: ContentId(1), length }, range, 0, priority);
        Self { fetch: Arc::new(fetch), budget: MemoryBudget::new(2 * length), published: 0 }
    }

    fn publish_page(&mut self) -> PageIndex {
        let page = PageIndex(self.published);
        self.published += 1;
        let lease = self.budget.try_acquire(PAGE_SIZE).expect("the budget is large");
        let bytes = Bytes::from(vec![page.0 as u8; PAGE_SIZE as usize]);
        self.fetch.publish(ReceivedChunk { start: page.start(), bytes, lease: Arc::new(lease) });
        page
    }

    fn settle(&self, page: PageIndex, outcome: PutOutcome) {
        self.fetch.settle(page, outcome);
    }

    fn covers(&self, page: u32) -> bool {
        self.fetch.covers(PageIndex(page))
    }

    /// Returns the index of the first page at or after `page` that the fetch covers.
    fn next_covered(&self, page: u32) -> Option<u64> {
        self.fetch.next_covered(PageIndex(page)).map(|start| start / PAGE_SIZE)
    }
}

/// Reads one page. Returns `false` if the fetch no longer has it.
async fn read(reader: &FetchReader, page: PageIndex) -> bool {
    match reader.step(page.start()).await {
        FetchStep::Bytes(bytes, _) => {
            assert_eq!(bytes[0], page.0 as u8, "{page:?}");
            true
        }
        FetchStep::Elsewhere => false,
        FetchStep::Failed(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn pages_after_a_slow_page_are_released() {
    let mut fixture = FetchFixture::new();
    let reader = fixture.fetch.attach(0, Urgency::Foreground);
    let first = fixture.publish_page();
    assert!(read(&reader, first).await);
    let most = WINDOW + RELEASE_INTERVAL + 2 * PAGE_SIZE;
    while fixture.published < PAGES {
        let page = fixture.publish_page();
        assert!(read(&reader, page).await, "the page has just arrived");
        fixture.settle(page, PutOutcome::Cached);
        assert!(fixture.budget.used() <= most, "{} at {page:?}", fixture.budget.used());
    }
    assert!(fixture.covers(0), "the slow page is still available");
    assert!(!fixture.covers(1) && !fixture.covers(PAGES / 2), "later pages are in the page store");
    let late = fixture.fetch.attach(0, Urgency::Foreground);
    assert!(read(&late, first).await);
    assert!(!read(&late, PageIndex(1)).await);
    fixture.settle(first, PutOutcome::Cached);
    fixture.fetch.finish(Ok(()));
    fixture.fetch.wait_drained().await;
    assert_eq!(fixture.budget.used(), 0);
}

#[tokio::test]
async fn rejected_pages_are_retained_for_slow_readers() {
    let mut fixture = FetchFixture::new();
    let front = fixture.fetch.attach(0, Urgency::Foreground);
    let slow = fixture.fetch.attach(0, Urgency::Foreground);
    let first = fixture.publish_page();
    let last_of_window = (WINDOW / PAGE_SIZE) as u32;
    while fixture.published < last_of_window {
        let page = fixture.publish_page();
        assert!(read(&front, page).await);
        fixture.settle(page, PutOutcome::Rejected(PutRejection::QueueFull));
    }
    for page in 0..last_of_window {
        assert!(read(&slow, PageIndex(page)).await, "pages within the window are retained");
    }
    drop((front, slow));
    fixture.settle(first, PutOutcome::Cached);
    assert_eq!(fixture.budget.used(), 0, "no readers remain");
}

#[tokio::test]
async fn a_job_waits_for_the_disk_until_a_reader_joins() {
    let mut fixture = FetchFixture::with_urgency(Urgency::Bulk);
    let fetch = Arc::clone(&fixture.fetch);
    let _job = fetch.attach(0, Urgency::Bulk);
    assert!(!fetch.can_wait_for_disk(), "no page has arrived");
    let pages = [fixture.publish_page(), fixture.publish_page()];
    assert!(fetch.can_wait_for_disk());
    let mut waiting = std::pin::pin!(fetch.wait_for_disk(|| false));
    assert!(futures::poll!(&mut waiting).is_pending());
    fixture.settle(pages[0], PutOutcome::Cached);
    assert!(futures::poll!(&mut waiting).is_pending());
    fixture.settle(pages[1], PutOutcome::Cached);
    assert!(futures::poll!(&mut waiting).is_ready(), "all pages are written");
    fixture.publish_page();
    let mut enough = std::pin::pin!(fetch.wait_for_disk(|| true));
    assert!(futures::poll!(&mut enough).is_ready(), "the page store has caught up");
    let mut waiting = std::pin::pin!(fetch.wait_for_disk(|| false));
    assert!(futures::poll!(&mut waiting).is_pending());
    let _reader = fetch.attach(0, Urgency::Foreground);
    assert!(futures::poll!(&mut waiting).is_ready(), "a reader has attached");
    assert!(!fetch.can_wait_for_disk());
}

#[tokio::test]
async fn read_ahead_waits_for_the_disk_until_its_reader_arrives() {
    let mut fixture = FetchFixture::new();
    let fetch = Arc::clone(&fixture.fetch);
    fixture.publish_page();
    assert!(fetch.can_wait_for_disk());
    let mut waiting = std::pin::pin!(fetch.wait_for_disk(|| false));
    assert!(futures::poll!(&mut waiting).is_pending());
    let _reader = fetch.attach(0, Urgency::Foreground);
    assert!(futures::poll!(&mut waiting).is_ready());
    assert!(!fetch.can_wait_for_disk());
}

#[test]
fn next_covered_skips_released_pages() {
    let mut fixture = FetchFixture::new();
    let _reader = fixture.fetch.attach(0, Urgency::Foreground);
    let first = fixture.publish_page();
    assert_eq!(fixture.next_covered(0), Some(0), "the page is buffered");
    assert_eq!(fixture.next_covered(2), Some(2), "the page is still to come");
    for _ in 0..(2 * WINDOW / PAGE_SIZE) {
        let page = fixture.publish_page();
        fixture.settle(page, PutOutcome::Cached);
    }
    let next = fixture.next_covered(1).expect("more will come");
    assert!(next > WINDOW / PAGE_SIZE && next <= u64::from(fixture.published), "{next}");
    assert!(!fixture.covers(next as u32 - 1) && fixture.covers(next as u32));
    assert_eq!(fixture.next_covered(PAGES), None, "past the end");
    fixture.fetch.finish(Err(Error::unavailable("gone")));
    assert_eq!(fixture.next_covered(fixture.published), None, "the fetch has failed");
    assert_eq!(
        fixture.next_covered(0),
        Some(u64::from(first.0)),
        "buffered pages remain available"
    );
}

#[tokio::test]
async fn truncated_fetch_stops_at_the_new_end() {
    let mut fixture = FetchFixture::new();
    let near = fixture.fetch.attach(0, Urgency::Foreground);
    let far = fixture.fetch.attach(10 * PAGE_SIZE, Urgency::Foreground);
    let mut waits = std::pin::pin!(read(&far, PageIndex(10)));
    assert!(futures::poll!(&mut waits).is_pending());
    let first = fixture.publish_page();
    assert!(!fixture.fetch.truncate(PAGE_SIZE), "that offset was already reached");
    assert!(fixture.fetch.truncate(2 * PAGE_SIZE));
    assert!(!waits.await, "a reader past the new end looks elsewhere");
    assert!(fixture.covers(1) && !fixture.covers(2));
    assert_eq!(fixture.next_covered(2), None);
    assert!(read(&near, first).await);
    let rest = vec![1; 3 * PAGE_SIZE as usize];
    let lease = Arc::new(fixture.budget.try_acquire(PAGE_SIZE).expect("the budget is large"));
    let chunk = ReceivedChunk { start: PAGE_SIZE, bytes: Bytes::from(rest), lease };
    let taken = fixture.fetch.publish(chunk);
    assert_eq!(taken.end(), 2 * PAGE_SIZE, "bytes past the new end are discarded");
    assert_eq!(fixture.fetch.demand(false), Some(FetchDemand::Stop));
}

#[tokio::test]
async fn reserved_fetch_retains_pages_and_pauses_on_low_memory() {
    let mut fixture = FetchFixture::new();
    let mut held = fixture.fetch.reserve(Urgency::Foreground);
    let all = Some(FetchDemand::UpTo(u64::from(PAGES) * PAGE_SIZE));
    assert_eq!(fixture.fetch.demand(false), all);
    assert_eq!(fixture.fetch.demand(true), None, "memory is low");
    let content = FileContent { id: ContentId(2), length: PAGE_SIZE };
    let range = ByteRange::new(0, PAGE_SIZE);
    let priority = Priority::new(Urgency::Foreground);
    let ahead = Arc::new(Fetch::new(content, range, PAGE_SIZE, priority));
    let holds = ahead.reserve(Urgency::Foreground);
    assert_eq!(ahead.demand(true), None, "paused even with read-ahead");
    drop(holds);
    assert_eq!(
        ahead.demand(true),
        Some(FetchDemand::UpTo(PAGE_SIZE)),
        "read-ahead resumes without the reservation"
    );
    let page = fixture.publish_page();
    fixture.settle(page, PutOutcome::Cached);
    assert!(fixture.covers(0), "the page is retained for the reserved reader");
    assert!(held.activate());
    assert_eq!(fixture.fetch.demand(true), all, "the reader is active");
    assert!(read(&held, page).await);
    let next = fixture.publish_page();
    fixture.settle(next, PutOutcome::Cached);
    assert!(read(&held, next).await);
    assert!(!fixture.covers(0), "the reader has passed the page");
    drop(held);
    assert_eq!(fixture.fetch.demand(false), Some(FetchDemand::Stop));
    assert_eq!(fixture.budget.used(), 0);
}

#[tokio::test]
async fn windowed_fetch_requests_more_when_the_reader_catches_up() {
    let mut fixture = FetchFixture::new();
    let reader = fixture.fetch.attach(0, Urgency::Foreground);
    let mut publish_to = |end: u64| {
        while u64::from(fixture.published) * PAGE_SIZE < end {
            let page = fixture.publish_page();
            fixture.settle(page, PutOutcome::Cached);
        }
    };
    publish_to(WINDOW);
    let fetch = Arc::clone(&reader.fetch);
    assert_eq!(fetch.demand(false), None);
    fetch.switch_to_windows();
    reader.step(REQUEST_HEADROOM - PAGE_SIZE).await;
    assert_eq!(fetch.demand(false), None, "not worth a request");
    reader.step(REQUEST_HEADROOM).await;
    let next = WINDOW + REQUEST_HEADROOM;
    assert_eq!(fetch.demand(false), Some(FetchDemand::UpTo(next)));
    publish_to(WINDOW + PAGE_SIZE);
    assert_eq!(fetch.demand(false), Some(FetchDemand::UpTo(next)), "one request");
    publish_to(next);
    assert_eq!(fetch.demand(false), None);
    drop(reader);
    assert_eq!(fetch.demand(false), Some(FetchDemand::Stop));
}

#[tokio::test]
async fn only_the_reservation_of_a_load_runs_beyond_the_window() {
    let all = Some(FetchDemand::UpTo(u64::from(PAGES) * PAGE_SIZE));
    for (urgency, expected) in [(Urgency::Foreground, None), (Urgency::Bulk, all)] {
        let mut fixture = FetchFixture::with_urgency(urgency);
        let _reservation = fixture.fetch.reserve(urgency);
        for _ in 0..WINDOW / PAGE_SIZE {
            let page = fixture.publish_page();
            fixture.settle(page, PutOutcome::Cached);
        }
        assert_eq!(fixture.fetch.demand(false), expected);
        let page = fixture.publish_page();
        fixture.settle(page, PutOutcome::Rejected(PutRejection::QueueFull));
        assert_eq!(fixture.fetch.demand(false), None, "it would have to drop further pages");
    }
}
