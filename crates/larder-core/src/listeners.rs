// SPDX-License-Identifier: Apache-2.0
//! A registry of event listeners, held by weak references.

use std::sync::{Arc, PoisonError, RwLock, Weak};

/// The listeners for one kind of event. Dropping a listener unregisters it.
#[derive(derive_more::Debug)]
#[debug("Listeners")]
pub struct Listeners<T: ?Sized>(RwLock<Vec<Weak<T>>>);

impl<T: ?Sized> Default for Listeners<T> {
    fn default() -> Self {
        Self(RwLock::default())
    }
}

impl<T: ?Sized> Listeners<T> {
    /// Registers a listener, and removes the entries of dropped listeners.
    pub fn add(&self, listener: &Arc<T>) {
        let mut listeners = self.0.write().unwrap_or_else(PoisonError::into_inner);
        listeners.retain(|it| it.strong_count() > 0);
        listeners.push(Arc::downgrade(listener));
    }

    /// Calls `notify` for each listener under a read lock, so `notify` must not call [`Self::add`].
    pub fn for_each(&self, mut notify: impl FnMut(&T)) {
        let listeners = self.0.read().unwrap_or_else(PoisonError::into_inner);
        listeners.iter().filter_map(Weak::upgrade).for_each(|listener| notify(&listener));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_listeners_are_not_notified_and_do_not_accumulate() {
        let listeners = Listeners::default();
        let kept = [Arc::new(1), Arc::new(2)];
        kept.iter().for_each(|listener| listeners.add(listener));
        (3..100).for_each(|number| listeners.add(&Arc::new(number)));
        let mut notified = Vec::new();
        listeners.for_each(|number| notified.push(*number));
        assert_eq!(notified, [1, 2]);
        assert_eq!(listeners.0.read().unwrap().len(), 3);
    }
}
