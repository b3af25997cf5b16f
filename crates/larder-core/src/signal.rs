// SPDX-License-Identifier: Apache-2.0
//! Chained handlers for memory fault signals, used by code that reads memory-mapped files. A new
//! handler runs first, and forwards faults it does not handle to the previous handler.

use std::{
    ffi::{c_int, c_void},
    mem::{transmute, zeroed},
    ptr::null_mut,
    sync::OnceLock,
};

/// A signal handler with the `SA_SIGINFO` signature from sigaction(2).
pub type SignalAction = extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void);

/// One entry in the chain of handlers for a signal.
#[derive(Debug)]
pub struct ChainedHandler {
    signal: c_int,
    /// The previously installed handler.
    previous: OnceLock<libc::sigaction>,
}

impl ChainedHandler {
    /// Creates an entry for `signal`. It has no effect until [`ChainedHandler::install`] is called.
    pub const fn new(signal: c_int) -> Self {
        Self { signal, previous: OnceLock::new() }
    }

    /// Installs `action` ahead of any existing handler, and returns whether that succeeded. Call it
    /// only once.
    ///
    /// # Safety
    /// `action` must be async-signal-safe (see signal-safety(7)), and must call
    /// [`ChainedHandler::forward`] unless it has resolved the fault.
    #[expect(unsafe_code, reason = "there is no safe way to set a signal handler")]
    pub unsafe fn install(&self, action: SignalAction) -> bool {
        // SAFETY: an all-zero `sigaction` is valid. The handler has the signature that `SA_SIGINFO`
        // requires, and the caller guarantees that it is async-signal-safe.
        unsafe {
            let mut ours: libc::sigaction = zeroed();
            let mut previous: libc::sigaction = zeroed();
            ours.sa_sigaction = action as *const () as usize;
            ours.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            let is_set = libc::sigaction(self.signal, &raw const ours, &raw mut previous) == 0;
            is_set && self.previous.set(previous).is_ok()
        }
    }

    /// Forwards the signal to the previous handler, or restores the default action if there was
    /// none. Call it only from the installed handler, with that handler's arguments.
    pub fn forward(&self, info: *mut libc::siginfo_t, context: *mut c_void) {
        let previous = self
            .previous
            .get()
            .filter(|previous| ![libc::SIG_DFL, libc::SIG_IGN].contains(&previous.sa_sigaction));
        // SAFETY: a `sigaction` other than `SIG_DFL` or `SIG_IGN` holds a function pointer, and
        // `SA_SIGINFO` indicates which of the two signatures it has. An all-zero `sigaction` is the
        // default action.
        #[expect(unsafe_code, reason = "sigaction stores the handler as an integer")]
        unsafe {
            match previous {
                Some(previous) if previous.sa_flags & libc::SA_SIGINFO != 0 => {
                    let handler = transmute::<usize, SignalAction>(previous.sa_sigaction);
                    handler(self.signal, info, context);
                }
                Some(previous) => {
                    transmute::<usize, extern "C" fn(c_int)>(previous.sa_sigaction)(self.signal);
                }
                // The faulting instruction runs again on return, and the default action then
                // terminates the process.
                None => {
                    let default: libc::sigaction = zeroed();
                    libc::sigaction(self.signal, &raw const default, null_mut());
                }
            }
        }
    }
}
