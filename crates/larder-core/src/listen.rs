// SPDX-License-Identifier: Apache-2.0
//! Actionable error messages for failures to bind a listening socket, shared by all front ends.
//! This module does no I/O.

use std::{io, net::SocketAddr};

use crate::Error;

/// Returns the error for a front end (such as `S3`, configured by `--s3`) that failed to bind
/// `address`: `AlreadyExists` if the address is in use, `Denied` if permission is missing, and
/// `Invalid` otherwise.
pub fn bind_error(front_end: &str, flag: &str, address: SocketAddr, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::AddrInUse => Error::already_exists(format!(
            "the {front_end} address {address} is already in use; stop the other process or \
             choose another address with {flag}"
        )),
        io::ErrorKind::PermissionDenied => Error::denied(format!(
            "permission denied to listen for {front_end} on {address}; choose a port above 1023 \
             with {flag}"
        )),
        io::ErrorKind::AddrNotAvailable => Error::invalid(format!(
            "{} is not an address of this machine, so the {front_end} front end can't listen on \
             it; choose another address with {flag}",
            address.ip()
        )),
        _ => {
            Error::invalid(format!("can't listen for {front_end} on {address}")).with_source(error)
        }
    }
}
