// SPDX-License-Identifier: Apache-2.0
//! Why a request is sent to a store, so that the bill can be shown by cause.
//!
//! The cause belongs to a future, and tracked tasks inherit the cause of the future that spawns
//! them. A request without a cause is a read or a write, as its operation says.

use std::{
    cell::Cell,
    pin::Pin,
    task::{Context, Poll},
};

use pin_project_lite::pin_project;

use crate::request::labels::labels;

thread_local! {
    static CURRENT: Cell<Option<Cause>> = const { Cell::new(None) };
}

labels! {
    /// The reason for a request to a store.
    Cause {
        /// A program has asked for data or metadata that was not cached.
        Read = "read",
        /// A program has changed a file.
        Write = "write",
        /// Cached metadata has expired, or is about to.
        Revalidation = "revalidation",
        /// A program is expected to ask.
        Prefetch = "prefetch",
        /// A job, such as a load or a copy.
        Job = "job",
        /// The register of file locks.
        Lock = "lock",
    }
}

pin_project! {
    /// The future of [`Cause::scope`].
    pub struct WithCause<F> {
        #[pin]
        work: F,
        cause: Option<Cause>,
    }
}

impl Cause {
    /// Returns the cause of the future that is being polled.
    pub fn current() -> Option<Self> {
        CURRENT.get()
    }

    /// Returns the cause whose label is `name`.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.as_str() == name)
    }

    /// Attributes the store requests of `work` to this cause.
    pub fn scope<F: Future>(self, work: F) -> WithCause<F> {
        Self::scope_if(Some(self), work)
    }

    /// Like [`Cause::scope`]. With `None`, `work` keeps the cause of the future that awaits it.
    pub fn scope_if<F: Future>(cause: Option<Self>, work: F) -> WithCause<F> {
        WithCause { work, cause }
    }
}

impl<F: Future> Future for WithCause<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        /// Restores the enclosing cause, also if the work panics.
        struct Entered(Option<Cause>);

        impl Drop for Entered {
            fn drop(&mut self) {
                CURRENT.set(self.0);
            }
        }

        let this = self.project();
        let _entered = this.cause.map(|cause| Entered(CURRENT.replace(Some(cause))));
        this.work.poll(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TaskKind;

    #[tokio::test]
    async fn tasks_inherit_the_cause_unless_their_kind_implies_one() {
        let spawned = |kind: TaskKind| kind.spawn(async { Cause::current() });
        let in_job = Cause::Job.scope(async { [TaskKind::Fetch, TaskKind::Prefetch].map(spawned) });
        let [fetch, prefetch] = in_job.await;
        assert_eq!(fetch.await.unwrap(), Some(Cause::Job));
        assert_eq!(prefetch.await.unwrap(), Some(Cause::Prefetch));
        assert_eq!(spawned(TaskKind::Fetch).await.unwrap(), None);
    }
}
