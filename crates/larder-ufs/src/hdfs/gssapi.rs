// SPDX-License-Identifier: Apache-2.0
//! Obtains the initial token of a Kerberos context from the system's GSSAPI library (RFC 2744),
//! which requires `unsafe`. As in `hdfs-native`, the library is loaded on first use rather than
//! linked. Calls block while they contact the KDC.

#![expect(unsafe_code, reason = "GSSAPI is a C library")]

use std::{
    ffi::{CStr, CString, c_char, c_int, c_void},
    ptr::{null, null_mut},
    slice,
    sync::LazyLock,
};

use libloading::Library;

/// The Kerberos mechanism OID, 1.2.840.113554.1.2.2. Hadoop's own client also negotiates with this
/// mechanism's raw token.
const KERBEROS: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
const PRINCIPAL_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
const HOST_BASED_SERVICE: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04";
const INITIATE: c_int = 1;
const MAJOR_STATUS: c_int = 1;
const MINOR_STATUS: c_int = 2;
/// The error bits of a major status; the other bits are informational.
const ERROR_BITS: u32 = 0xffff_0000;
const KDC_UNREACHABLE: u32 = (-1_765_328_228_i32).cast_unsigned();

static API: LazyLock<Option<GssFunctions>> = LazyLock::new(GssFunctions::load);

/// Selects the credentials to use. The default is the process's ticket cache.
pub(super) struct Initiator {
    pub(super) principal: Option<String>,
    /// Key-value options for MIT's credential store, such as `ccache` and `client_keytab`.
    pub(super) store: Vec<(&'static CStr, CString)>,
}

pub(super) enum GssapiError {
    NoLibrary,
    KdcUnreachable(String),
    NoTicket(String),
}

/// Returns a single-use token that authenticates the initiator to `service` (`SERVICE@HOST`).
pub(super) fn initial_token(initiator: &Initiator, service: &str) -> Result<Vec<u8>, GssapiError> {
    let api = API.as_ref().ok_or(GssapiError::NoLibrary)?;
    let target = api.import(service, HOST_BASED_SERVICE)?;
    let credential = api.acquire(initiator)?;
    let mut minor = 0;
    let mut context = null_mut();
    let mut token = GssBuffer::EMPTY;
    // SAFETY: the handles and the OID are live, the outputs are writable, and each null is an
    // argument that RFC 2744 makes optional.
    let major = unsafe {
        (api.init_sec_context)(
            &mut minor,
            credential.handle,
            &mut context,
            target.handle,
            &Oid::of(KERBEROS),
            0,
            0,
            null(),
            null(),
            null_mut(),
            &mut token,
            null_mut(),
            null_mut(),
        )
    };
    let outcome = api.check(major, minor);
    let token = api.consume(token);
    if !context.is_null() {
        // SAFETY: the context was made above and is not used again.
        unsafe { (api.delete_sec_context)(&mut minor, &mut context, null_mut()) };
    }
    outcome.map(|()| token)
}

type Handle = *mut c_void;
type Release = unsafe extern "C" fn(*mut u32, *mut Handle) -> u32;

#[repr(C)]
struct GssBuffer {
    length: usize,
    value: *const u8,
}

#[repr(C)]
struct Oid {
    length: u32,
    elements: *const u8,
}

#[repr(C)]
struct OidSet {
    count: usize,
    elements: *const Oid,
}

#[repr(C)]
struct KeyValue {
    key: *const c_char,
    value: *const c_char,
}

#[repr(C)]
struct KeyValueSet {
    count: u32,
    elements: *const KeyValue,
}

/// A GSSAPI name or credential handle, released on drop.
struct OwnedHandle {
    handle: Handle,
    release: Release,
}

struct GssFunctions {
    import_name: unsafe extern "C" fn(*mut u32, *const GssBuffer, *const Oid, *mut Handle) -> u32,
    acquire_cred_from: unsafe extern "C" fn(
        minor: *mut u32,
        name: Handle,
        lifetime: u32,
        mechanisms: *const OidSet,
        usage: c_int,
        store: *const KeyValueSet,
        credential: *mut Handle,
        actual_mechanisms: *mut Handle,
        actual_lifetime: *mut u32,
    ) -> u32,
    init_sec_context: unsafe extern "C" fn(
        minor: *mut u32,
        credential: Handle,
        context: *mut Handle,
        target: Handle,
        mechanism: *const Oid,
        flags: u32,
        lifetime: u32,
        channel_bindings: *const c_void,
        input: *const GssBuffer,
        actual_mechanism: *mut Handle,
        output: *mut GssBuffer,
        actual_flags: *mut u32,
        actual_lifetime: *mut u32,
    ) -> u32,
    display_status:
        unsafe extern "C" fn(*mut u32, u32, c_int, *const Oid, *mut u32, *mut GssBuffer) -> u32,
    delete_sec_context: unsafe extern "C" fn(*mut u32, *mut Handle, *mut GssBuffer) -> u32,
    release_buffer: unsafe extern "C" fn(*mut u32, *mut GssBuffer) -> u32,
    release_name: Release,
    release_cred: Release,
    /// Keeps the library loaded, so that the function pointers above stay valid.
    _library: Library,
}

impl GssFunctions {
    fn load() -> Option<Self> {
        // A statically linked binary cannot use GSSAPI, because loading it would bring in a second
        // C library.
        if cfg!(target_feature = "crt-static") {
            return None;
        }
        // SAFETY: this is MIT's library, whose initializers have no preconditions, and the field
        // types match the prototypes in its gssapi.h and gssapi_ext.h.
        unsafe {
            let library = Library::new("libgssapi_krb5.so.2").ok()?;
            Some(Self {
                import_name: *library.get("gss_import_name").ok()?,
                acquire_cred_from: *library.get("gss_acquire_cred_from").ok()?,
                init_sec_context: *library.get("gss_init_sec_context").ok()?,
                display_status: *library.get("gss_display_status").ok()?,
                delete_sec_context: *library.get("gss_delete_sec_context").ok()?,
                release_buffer: *library.get("gss_release_buffer").ok()?,
                release_name: *library.get("gss_release_name").ok()?,
                release_cred: *library.get("gss_release_cred").ok()?,
                _library: library,
            })
        }
    }

    fn import(&self, text: &str, kind: &'static [u8]) -> Result<OwnedHandle, GssapiError> {
        let mut minor = 0;
        let mut name = OwnedHandle { handle: null_mut(), release: self.release_name };
        let text = GssBuffer { length: text.len(), value: text.as_ptr() };
        // SAFETY: the text and the OID outlive the call, which copies them.
        let major =
            unsafe { (self.import_name)(&mut minor, &text, &Oid::of(kind), &mut name.handle) };
        self.check(major, minor).map(|()| name)
    }

    /// Acquires a credential. With a keytab, this logs in if the cached ticket is missing or about
    /// to expire.
    fn acquire(&self, initiator: &Initiator) -> Result<OwnedHandle, GssapiError> {
        let principal = initiator.principal.as_deref();
        let name = principal.map(|it| self.import(it, PRINCIPAL_NAME)).transpose()?;
        let pairs: Vec<_> = (initiator.store.iter())
            .map(|(key, value)| KeyValue { key: key.as_ptr(), value: value.as_ptr() })
            .collect();
        let store = KeyValueSet { count: pairs.len() as u32, elements: pairs.as_ptr() };
        let mut minor = 0;
        let mechanism = Oid::of(KERBEROS);
        let mut credential = OwnedHandle { handle: null_mut(), release: self.release_cred };
        // SAFETY: all inputs outlive the call; a null name or store means the default one, and
        // the last two outputs are optional.
        let major = unsafe {
            (self.acquire_cred_from)(
                &mut minor,
                name.as_ref().map_or(null_mut(), |it| it.handle),
                u32::MAX,
                &OidSet { count: 1, elements: &mechanism },
                INITIATE,
                if pairs.is_empty() { null() } else { &raw const store },
                &mut credential.handle,
                null_mut(),
                null_mut(),
            )
        };
        self.check(major, minor).map(|()| credential)
    }

    /// Converts GSSAPI status codes to a result. Must run on the thread that made the call, because
    /// the library keeps error details per thread.
    fn check(&self, major: u32, minor: u32) -> Result<(), GssapiError> {
        if major & ERROR_BITS == 0 {
            return Ok(());
        }
        let (status, kind) = if minor == 0 { (major, MAJOR_STATUS) } else { (minor, MINOR_STATUS) };
        let mut text = GssBuffer::EMPTY;
        // SAFETY: the outputs are writable, and a null mechanism means the default one.
        unsafe { (self.display_status)(&mut 0, status, kind, null(), &mut 0, &mut text) };
        let cause = String::from_utf8_lossy(&self.consume(text)).into_owned();
        Err(match minor {
            KDC_UNREACHABLE => GssapiError::KdcUnreachable(cause),
            _ => GssapiError::NoTicket(cause),
        })
    }

    /// Copies and releases a buffer that is empty or was filled by the library.
    fn consume(&self, mut buffer: GssBuffer) -> Vec<u8> {
        if buffer.value.is_null() {
            return Vec::new();
        }
        // SAFETY: the library allocated `length` bytes for this buffer, and they are copied before
        // it is released.
        unsafe {
            let bytes = slice::from_raw_parts(buffer.value, buffer.length).to_vec();
            (self.release_buffer)(&mut 0, &mut buffer);
            bytes
        }
    }
}

impl GssBuffer {
    const EMPTY: Self = Self { length: 0, value: null() };
}

impl Oid {
    fn of(encoded: &'static [u8]) -> Self {
        Self { length: encoded.len() as u32, elements: encoded.as_ptr() }
    }
}

impl Drop for OwnedHandle {
    fn drop(&mut self) {
        if !self.handle.is_null() {
            // SAFETY: the library created the handle, and `release` is the function for its type.
            unsafe { (self.release)(&mut 0, &mut self.handle) };
        }
    }
}
