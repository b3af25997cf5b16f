// SPDX-License-Identifier: Apache-2.0
//! A cache whose type has its capacity, so that its owner can derive `Default`.

/// A concurrent cache of about `N` entries.
#[derive(Debug, derive_more::Deref)]
pub struct FixedCache<K, V, const N: usize>(quick_cache::sync::Cache<K, V>);

impl<K: Eq + std::hash::Hash, V: Clone, const N: usize> Default for FixedCache<K, V, N> {
    fn default() -> Self {
        Self(quick_cache::sync::Cache::new(N))
    }
}
