// SPDX-License-Identifier: Apache-2.0
//! Footer prefetch: a reader that starts at the end of a file is usually looking for its footer.
//!
//! Parquet, ORC, Arrow and zip files end with a footer, followed by a few bytes that locate it. A
//! reader requests those bytes first and then the footer. Fetching only the file's last page would
//! miss the footer if that page is short. So if the first cold read of a file is a short read at
//! its end, the last [`TAIL`] bytes are fetched. Detection depends only on the access pattern, not
//! on the file name.

use larder_core::{ByteRange, FileContent, PAGE_SIZE, Path, Predictor, prefetch::TAIL};

use super::fetcher::Fetcher;

/// Returns the range of the last [`TAIL`] bytes if `requested` is a short read at the end of the
/// file. For a file of at most [`TAIL`] bytes, always returns the entire range, because the extra
/// bytes are cheaper than a second request.
fn footer_range(length: u64, requested: ByteRange) -> Option<ByteRange> {
    let is_end = requested.end == length && requested.length() <= TAIL;
    let has_more = length > PAGE_SIZE && !requested.is_empty();
    (has_more && (is_end || length <= TAIL))
        .then(|| ByteRange::new(length.saturating_sub(TAIL), length))
}

impl Fetcher {
    /// Returns the minimum range to fetch on the first read of a file version, if the read looks
    /// for a footer or the file is small. Returns `None` for files that are excluded from the
    /// cache, and while footers go unread.
    pub(crate) fn tail_to_fetch(
        &self,
        path: &Path,
        content: FileContent,
        requested: ByteRange,
    ) -> Option<ByteRange> {
        let tail = footer_range(content.length, requested).filter(|_| self.predicts_footers())?;
        let is_first =
            self.pages.presence(content).bytes == 0 && self.fetches.count(content.id) == 0;
        (is_first && !self.rules.bypasses_cache(path)).then_some(tail)
    }

    pub(crate) fn predicts_footers(&self) -> bool {
        self.scheduler.allowance(Predictor::Footer) > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_read_at_the_end_fetches_the_footer() {
        let length = 10 * TAIL + 5;
        let last = |bytes| ByteRange::new(length - bytes, length);
        assert_eq!(footer_range(length, last(8)), Some(last(TAIL)));
        assert_eq!(footer_range(length, last(TAIL)), Some(last(TAIL)));
        assert_eq!(footer_range(length, last(TAIL + 1)), None, "too long for a footer read");
        assert_eq!(footer_range(length, ByteRange::new(0, 8)), None);
        assert_eq!(footer_range(length, ByteRange::new(length - 9, length - 1)), None);
        let all = ByteRange::new(0, PAGE_SIZE + 1);
        assert_eq!(footer_range(all.end, ByteRange::new(PAGE_SIZE, all.end)), Some(all));
        assert_eq!(footer_range(all.end, ByteRange::new(7, 9)), Some(all));
        assert_eq!(
            footer_range(PAGE_SIZE, ByteRange::new(9, PAGE_SIZE)),
            None,
            "the file fits in one page"
        );
    }
}
