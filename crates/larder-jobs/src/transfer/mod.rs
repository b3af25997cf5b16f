// SPDX-License-Identifier: Apache-2.0
//! Copies, compares and moves files between two locations.

pub(crate) mod attributes;
pub(crate) mod checksums;
pub(crate) mod compare;
mod conflict;
pub(crate) mod copier;
mod copy;
mod directories;
mod equality;
mod extra;
mod file;
mod links;
mod moves;
mod multipart;
mod multipart_etag;
mod private_directories;
pub(crate) mod restore;
mod restore_links;
