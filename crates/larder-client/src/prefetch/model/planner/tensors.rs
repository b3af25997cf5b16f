// SPDX-License-Identifier: Apache-2.0
//! The tensors of a model file: where they are, how much of each was read, and in which order the
//! reader seems to visit them.

use larder_core::ByteRange;

/// Smaller tensors say nothing about the order, because the kernel reads them with their
/// neighbours.
const ORDER_EVIDENCE_MIN: u64 = 1 << 20;
/// The cost of one jump is capped, so that a single outlier does not decide the order.
const JUMP_COST_MAX: u32 = 64;
/// The unread part of a tensor counts up to this multiple of the part that was read. So a large
/// tensor that the kernel merely touched while reading its neighbour has little weight.
const SKIPPED_FACTOR_MAX: u64 = 8;
/// Runs of digits in names are padded to this width, so that they sort by value.
const DIGITS: usize = 8;
/// Only this many bytes of a name are used for sorting.
const NAME_MAX: usize = 256;

/// The tensors in file order. Each extends to the start of the next, so they never overlap,
/// whatever the header says.
#[derive(Debug, Default)]
pub(crate) struct TensorTable {
    tensors: Vec<Tensor>,
    /// By offset, by name, and by name with numbers compared by value (`layers.9`, `layers.10`).
    orders: [VisitOrder; 3],
    last_completed: Option<usize>,
    /// The bytes read of all tensors, and of the tensor that was read the most.
    pub(super) read: u64,
    pub(super) read_max: u64,
    /// The size of the tensors that were read at all, and of those that were read completely.
    pub(super) started: u64,
    pub(super) completed: u64,
    /// The sum of [`Tensor::skipped`].
    pub(super) skipped: u64,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Tensor {
    pub(super) range: ByteRange,
    pub(super) read: u64,
}

/// An order in which loaders visit tensors.
#[derive(Debug, Default)]
struct VisitOrder {
    tensors: Vec<u32>,
    /// The position of each tensor in `tensors`.
    ranks: Vec<u32>,
    /// The total distance, in this order, between tensors that were completed in succession.
    cost: u32,
}

impl TensorTable {
    /// Builds the table from the name and offset of each tensor, clipped to `data`.
    pub(super) fn new(mut named: Vec<(String, u64)>, data: ByteRange) -> Self {
        named.sort_by_key(|(_, offset)| *offset);
        let ends = named.iter().skip(1).map(|(_, offset)| *offset).chain([data.end]);
        let (names, tensors): (Vec<&[u8]>, Vec<Tensor>) = (named.iter().zip(ends))
            .filter_map(|((name, start), end)| {
                let range = ByteRange::new(*start, end).overlap(data)?;
                Some((&name.as_bytes()[..name.len().min(NAME_MAX)], Tensor { range, read: 0 }))
            })
            .unzip();
        let orders = [
            VisitOrder::by(names.len(), |at| at),
            VisitOrder::by(names.len(), |at| names[at]),
            VisitOrder::by(names.len(), |at| natural_key(names[at])),
        ];
        Self { tensors, orders, ..Self::default() }
    }

    /// Returns the memory that the table takes.
    pub(crate) fn memory(&self) -> u64 {
        (self.tensors.len() * (size_of::<Tensor>() + self.orders.len() * size_of::<u64>())) as u64
    }

    /// Records the first read of `range`.
    pub(super) fn record(&mut self, range: ByteRange) {
        for at in self.index_at(range.start)..self.tensors.len() {
            let tensor = &mut self.tensors[at];
            let Some(part) = tensor.range.overlap(range) else { break };
            let before = *tensor;
            tensor.read += part.length();
            self.started += if before.read == 0 { before.range.length() } else { 0 };
            self.read += part.length();
            self.read_max = self.read_max.max(tensor.read);
            self.skipped = self.skipped + tensor.skipped() - before.skipped();
            if tensor.is_complete() && !before.is_complete() {
                self.record_completion(at);
            }
        }
    }

    fn record_completion(&mut self, at: usize) {
        let length = self.tensors[at].range.length();
        self.completed += length;
        if length >= ORDER_EVIDENCE_MIN
            && let Some(last) = self.last_completed.replace(at)
        {
            for order in &mut self.orders {
                order.cost += order.ranks[at].abs_diff(order.ranks[last]).min(JUMP_COST_MAX);
            }
        }
    }

    /// Returns the tensor at `offset`, or else the next one.
    pub(super) fn tensor_at(&self, offset: u64) -> Option<Tensor> {
        self.tensors.get(self.index_at(offset)).copied()
    }

    /// Returns the ranges of all tensors in the most likely order, from the one at `offset` on.
    pub(super) fn upcoming(&self, offset: u64) -> impl Iterator<Item = ByteRange> {
        let order = self.orders.iter().min_by_key(|order| order.cost).unwrap_or(&self.orders[0]);
        let rank = order.ranks.get(self.index_at(offset)).map_or(0, |rank| *rank as usize);
        let (before, after) = order.tensors.split_at(rank);
        after.iter().chain(before).map(|at| self.tensors[*at as usize].range)
    }

    fn index_at(&self, offset: u64) -> usize {
        self.tensors.partition_point(|tensor| tensor.range.end <= offset)
    }
}

impl Tensor {
    /// Allows for a small part that the kernel had cached already.
    fn is_complete(self) -> bool {
        self.read >= self.range.length() - self.range.length() / 8
    }

    /// Returns how many bytes the reader has left out of a tensor that it has started.
    pub(super) fn skipped(self) -> u64 {
        let unread = if self.is_complete() { 0 } else { self.range.length() - self.read };
        unread.min(self.read.saturating_mul(SKIPPED_FACTOR_MAX))
    }
}

impl VisitOrder {
    fn by<K: Ord>(count: usize, key: impl Fn(usize) -> K) -> Self {
        let mut tensors: Vec<u32> = (0..).take(count).collect();
        tensors.sort_by_cached_key(|at| key(*at as usize));
        let mut ranks = vec![0; count];
        (0..).zip(&tensors).for_each(|(rank, at)| ranks[*at as usize] = rank);
        Self { tensors, ranks, cost: 0 }
    }
}

fn natural_key(name: &[u8]) -> Vec<u8> {
    let mut key = Vec::new();
    for run in name.chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        let padding = if run[0].is_ascii_digit() { DIGITS.saturating_sub(run.len()) } else { 0 };
        key.resize(key.len() + padding, b'0');
        key.extend_from_slice(run);
    }
    key.truncate(NAME_MAX);
    key
}
