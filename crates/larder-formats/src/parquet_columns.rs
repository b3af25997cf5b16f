// SPDX-License-Identifier: Apache-2.0
//! Finds the bytes of a Parquet file that a query of some columns reads.

use larder_core::ByteRange;

use crate::{
    parquet::{STRUCT, ThriftValue, seek_to_footer, walk},
    reader::{ParseResult, RangeReader, ensure},
};

/// Readers join the column chunks of a row group into one request if they are this close.
const GAP_MAX: u64 = 1 << 20;
/// How much of a file's end readers prefetch to get the footer: DataFusion's metadata size hint.
const TAIL_LENGTH: u64 = 512 << 10;
/// The length of a Bloom filter whose writer does not state it.
const BLOOM_FILTER_GUESS: i64 = 1 << 20;
const LEAVES_MAX: usize = 1 << 20;
const RANGES_MAX: usize = 4 << 20;

/// Decides by its field id and name whether a top-level column is wanted.
pub type ColumnFilter = Box<dyn Fn(Option<i64>, &str) -> bool + Send>;

/// Returns the sorted, disjoint ranges with the wanted columns, their indexes and the footer.
pub(crate) fn ranges(
    file: &mut RangeReader,
    is_wanted: &ColumnFilter,
) -> ParseResult<Vec<ByteRange>> {
    let length = file.length;
    if seek_to_footer(file)?.is_none() {
        return Ok(vec![ByteRange::new(0, length)]);
    }
    let tail = length.saturating_sub(TAIL_LENGTH).min(file.position);
    let ranges = vec![ByteRange::new(0, 4), ByteRange::new(tail, length)];
    let mut finder = RangeFinder { ranges, ..RangeFinder::default() };
    walk(file, STRUCT, 0, &mut Vec::new(), &mut |path, value| match path {
        [2, path @ ..] => finder.visit_schema(path, &value, is_wanted),
        [4, path @ ..] => finder.visit_row_group(path, &value),
        _ => Ok(()),
    })?;
    let within = finder.ranges.into_iter().filter_map(|it| it.overlap(ByteRange::new(0, length)));
    Ok(merge(within.collect(), 0))
}

#[derive(Default)]
struct RangeFinder {
    element: SchemaElement,
    /// The number of elements left in the current top-level column; `None` before the root.
    elements_left: Option<i64>,
    is_column_wanted: bool,
    /// For each leaf of the schema, whether it is wanted.
    leaves: Vec<bool>,
    /// The fields of the current column chunk, and its position in its row group.
    chunk: ChunkFields,
    position: usize,
    row_group: Vec<ByteRange>,
    ranges: Vec<ByteRange>,
}

#[derive(Default)]
struct SchemaElement {
    name: String,
    field_id: Option<i64>,
    children: i64,
}

/// Offsets and lengths, each 0 if it is not set.
#[derive(Default)]
struct ChunkFields {
    data: i64,
    dictionary: i64,
    length: i64,
    offset_index: Span,
    column_index: Span,
    bloom_filter: Span,
}

/// A part of the file as the footer gives it, not yet validated.
#[derive(Default)]
struct Span {
    start: i64,
    length: i64,
}

impl RangeFinder {
    fn visit_schema(
        &mut self,
        path: &[i64],
        value: &ThriftValue<'_>,
        is_wanted: &ColumnFilter,
    ) -> ParseResult {
        match (path, value) {
            ([4], ThriftValue::Text(name)) => {
                self.element.name = String::from_utf8_lossy(name).into()
            }
            ([5], ThriftValue::Number(children)) => self.element.children = (*children).max(0),
            ([9], ThriftValue::Number(id)) => self.element.field_id = Some(*id),
            ([], ThriftValue::EndOfStruct) => {
                let SchemaElement { name, field_id, children } = std::mem::take(&mut self.element);
                let Some(left) = self.elements_left.replace(0) else { return Ok(()) };
                if left == 0 {
                    self.is_column_wanted = is_wanted(field_id, &name);
                }
                self.elements_left = Some((left - 1).max(0).saturating_add(children));
                self.leaves.extend((children == 0).then_some(self.is_column_wanted));
            }
            _ => {}
        }
        ensure(self.leaves.len() <= LEAVES_MAX, "too many columns")
    }

    fn visit_row_group(&mut self, path: &[i64], value: &ThriftValue<'_>) -> ParseResult {
        let chunk = &mut self.chunk;
        match (path, value) {
            ([1, 3, 7], ThriftValue::Number(it)) => chunk.length = *it,
            ([1, 3, 9], ThriftValue::Number(it)) => chunk.data = *it,
            ([1, 3, 11], ThriftValue::Number(it)) => chunk.dictionary = *it,
            ([1, 3, 14], ThriftValue::Number(it)) => {
                chunk.bloom_filter = Span { start: *it, length: BLOOM_FILTER_GUESS }
            }
            ([1, 3, 15], ThriftValue::Number(it)) => chunk.bloom_filter.length = *it,
            ([1, 4], ThriftValue::Number(it)) => chunk.offset_index.start = *it,
            ([1, 5], ThriftValue::Number(it)) => chunk.offset_index.length = *it,
            ([1, 6], ThriftValue::Number(it)) => chunk.column_index.start = *it,
            ([1, 7], ThriftValue::Number(it)) => chunk.column_index.length = *it,
            ([1], ThriftValue::EndOfStruct) => self.end_chunk(),
            ([], ThriftValue::EndOfStruct) => {
                self.ranges.extend(merge(std::mem::take(&mut self.row_group), GAP_MAX));
                self.position = 0;
            }
            _ => {}
        }
        ensure(self.ranges.len() <= RANGES_MAX, "too many column chunks")
    }

    fn end_chunk(&mut self) {
        let chunk = std::mem::take(&mut self.chunk);
        // Readers fetch the page indexes of all columns with one request.
        self.ranges.extend([chunk.offset_index, chunk.column_index].into_iter().filter_map(range));
        if self.leaves.get(self.position) == Some(&true) {
            let start = [chunk.dictionary, chunk.data].into_iter().filter(|it| *it > 0).min();
            self.row_group
                .extend(start.and_then(|start| range(Span { start, length: chunk.length })));
            self.ranges.extend(range(chunk.bloom_filter));
        }
        self.position += 1;
    }
}

fn range(Span { start, length }: Span) -> Option<ByteRange> {
    let start = u64::try_from(start).ok()?;
    let length = u64::try_from(length).ok()?;
    (start > 0 && length > 0).then(|| ByteRange::new(start, start + length))
}

/// Sorts ranges, and joins those that are at most `gap` bytes apart.
fn merge(mut ranges: Vec<ByteRange>, gap: u64) -> Vec<ByteRange> {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, last| {
        let is_close = next.start <= last.end.saturating_add(gap);
        last.end = if is_close { last.end.max(next.end) } else { last.end };
        is_close
    });
    ranges
}
