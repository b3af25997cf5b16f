// SPDX-License-Identifier: Apache-2.0
//! For whom a request is sent to a store, so that the bill can be shown by access key.
//!
//! A request of a front end has the payer of its account. Like a [`crate::Cause`], a payer also
//! belongs to a future, and to the tracked tasks that this spawns. Work that several callers share
//! is paid by the one who began it.

use std::{
    cell::RefCell,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use pin_project_lite::pin_project;

thread_local! {
    static CURRENT: RefCell<Option<Payer>> = const { RefCell::new(None) };
}

/// The name of an access key or a user, as the statistics show it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Payer(Arc<str>);

pin_project! {
    /// The future of [`Payer::scope_if`].
    pub struct WithPayer<F> {
        #[pin]
        work: F,
        payer: Option<Payer>,
    }
}

impl Payer {
    /// Returns the payer with this name.
    pub fn new(name: &str) -> Self {
        Self(name.into())
    }

    /// Returns its name.
    pub fn name(&self) -> &str {
        &self.0
    }

    /// Returns the payer of the future that is being polled.
    pub(crate) fn of_scope() -> Option<Self> {
        CURRENT.try_with(|it| it.borrow().clone()).ok()?
    }

    /// Attributes the store requests of `work` to `payer`. With `None`, `work` keeps the payer of
    /// the future that awaits it.
    pub fn scope_if<F: Future>(payer: Option<Self>, work: F) -> WithPayer<F> {
        WithPayer { work, payer }
    }
}

impl<F: Future> Future for WithPayer<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        /// Swaps the payers back, also if the work panics.
        struct Entered<'a>(&'a mut Option<Payer>);

        impl Drop for Entered<'_> {
            fn drop(&mut self) {
                CURRENT.with_borrow_mut(|current| mem::swap(current, self.0));
            }
        }

        let this = self.project();
        let _entered = this.payer.is_some().then(|| {
            CURRENT.with_borrow_mut(|current| mem::swap(current, this.payer));
            Entered(this.payer)
        });
        this.work.poll(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TaskKind;

    #[tokio::test]
    async fn tasks_inherit_the_payer_unless_they_work_for_everyone() {
        let spawned = |kind: TaskKind| kind.spawn(async { Payer::current() });
        let kinds = [TaskKind::Fetch, TaskKind::Revalidation];
        let team = Some(Payer::new("team"));
        let [fetch, revalidation] =
            Payer::scope_if(team.clone(), async { kinds.map(spawned) }).await;
        assert_eq!(fetch.await.unwrap(), team);
        assert_eq!(revalidation.await.unwrap(), None);
        assert_eq!(Payer::current(), None);
    }
}
