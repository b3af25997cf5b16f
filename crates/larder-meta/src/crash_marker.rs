// SPDX-License-Identifier: Apache-2.0
//! Leaves a marker file for the next start when LMDB crashes the process.
//!
//! LMDB trusts its data file. A flipped bit in a page can make LMDB access an invalid address,
//! or overrun a buffer on the heap. Either kills the process with a signal, and would do so again
//! after every restart. The signal handler cannot recover from the fault, but it creates the
//! corruption marker next to the data file. The next start sees the marker and begins with an empty
//! store.

use std::{
    ffi::{CString, c_char, c_int, c_void},
    io,
    marker::PhantomData,
    os::unix::ffi::OsStrExt,
    path::Path,
    ptr::null_mut,
    sync::{
        OnceLock,
        atomic::{AtomicPtr, Ordering, compiler_fence},
    },
};

use larder_core::signal::ChainedHandler;

thread_local! {
    /// The path of the marker to create if this thread faults. Null while the thread is outside
    /// LMDB.
    static MARKER_PATH: AtomicPtr<c_char> = const { AtomicPtr::new(null_mut()) };
}

static SEGV_HANDLER: ChainedHandler = ChainedHandler::new(libc::SIGSEGV);
static BUS_HANDLER: ChainedHandler = ChainedHandler::new(libc::SIGBUS);
static ABORT_HANDLER: ChainedHandler = ChainedHandler::new(libc::SIGABRT);

/// The path of the marker file that flags the data file as corrupt.
#[derive(Debug)]
pub(crate) struct CrashMarker(CString);

/// A guard that is held while the current thread is inside LMDB.
pub(crate) struct CrashGuard<'a> {
    previous: *mut c_char,
    /// Borrows the marker, because the signal handler may read its path for as long as the guard
    /// exists.
    mark: PhantomData<&'a CrashMarker>,
}

impl CrashMarker {
    pub(crate) fn new(path: &Path) -> io::Result<Self> {
        static HANDLERS_INSTALLED: OnceLock<()> = OnceLock::new();
        HANDLERS_INSTALLED.get_or_init(|| {
            // Ignore a failure to install a handler: a crash then just leaves no marker file.
            for handler in [&SEGV_HANDLER, &BUS_HANDLER, &ABORT_HANDLER] {
                // SAFETY: the handler only reads a thread-local atomic, calls open(2) and close(2),
                // and forwards the signal.
                #[expect(
                    unsafe_code,
                    reason = "a fault inside LMDB can only be detected by a signal handler"
                )]
                let _ = unsafe { handler.install(on_fault) };
            }
        });
        Ok(Self(CString::new(path.as_os_str().as_bytes())?))
    }

    /// Returns a guard that must be held during every LMDB call.
    pub(crate) fn enter(&self) -> CrashGuard<'_> {
        let previous = swap(self.0.as_ptr().cast_mut());
        CrashGuard { previous, mark: PhantomData }
    }
}

impl Drop for CrashGuard<'_> {
    fn drop(&mut self) {
        swap(self.previous);
    }
}

fn swap(mark: *mut c_char) -> *mut c_char {
    // The handler runs on this thread, so only compiler reordering has to be prevented.
    compiler_fence(Ordering::SeqCst);
    let previous = MARKER_PATH.with(|slot| {
        let previous = slot.load(Ordering::Relaxed);
        slot.store(mark, Ordering::Relaxed);
        previous
    });
    compiler_fence(Ordering::SeqCst);
    previous
}

extern "C" fn on_fault(signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    let mark = MARKER_PATH.with(|mark| mark.load(Ordering::Relaxed));
    if !mark.is_null() {
        // SAFETY: the guard that set the pointer keeps the path alive until it resets the pointer.
        #[expect(unsafe_code, reason = "only async-signal-safe calls are allowed here")]
        unsafe {
            let file = libc::open(mark, libc::O_CREAT | libc::O_WRONLY | libc::O_CLOEXEC, 0o600);
            if file >= 0 {
                libc::close(file);
            }
        }
    }
    match signal {
        libc::SIGSEGV => SEGV_HANDLER.forward(info, context),
        libc::SIGBUS => BUS_HANDLER.forward(info, context),
        _ => {
            ABORT_HANDLER.forward(info, context);
            // No instruction repeats this signal if another process has sent it.
            // SAFETY: raise(3) is async-signal-safe, and has no preconditions.
            #[expect(unsafe_code, reason = "only async-signal-safe calls are allowed here")]
            let _ = unsafe { libc::raise(signal) };
        }
    }
}
