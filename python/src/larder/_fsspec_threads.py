# SPDX-License-Identifier: Apache-2.0
"""Threads that last as long as one operation, so that `fork` finds none that it would lose."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial

CONCURRENCY = 8


def submit[R](executor: ThreadPoolExecutor, work: Callable[[], R]) -> Future[R]:
    """Starts `work` on a thread, or runs it here once the interpreter has begun to exit.

    A thread that saves a checkpoint may outlive the main thread, and executors then refuse work.
    """
    try:
        return executor.submit(work)
    except RuntimeError as error:
        if "cannot schedule" not in str(error):
            raise
    future: Future[R] = Future()
    future.set_result(work())
    return future


def map_concurrently[T, R](work: Callable[[T], R], items: Iterable[T]) -> Iterator[R]:
    """Yields the results in order. After an error it starts no more, and waits for the running."""
    items = list(items)
    if len(items) < 2:
        yield from map(work, items)
        return
    executor = ThreadPoolExecutor(CONCURRENCY, thread_name_prefix="larder")
    pending: deque[Future[R]] = deque()
    try:
        for item in items:
            if len(pending) >= 4 * CONCURRENCY:
                yield pending.popleft().result()
            pending.append(submit(executor, partial(work, item)))
        while pending:
            yield pending.popleft().result()
    finally:
        executor.shutdown(cancel_futures=True)
