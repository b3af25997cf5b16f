// SPDX-License-Identifier: Apache-2.0
//! The calls that change a store.
//!
//! | module | calls |
//! |---|---|
//! | `create` | `create`, `mknod`, `mkdir` |
//! | `writing` | `write`, `fallocate`, `flush`, `fsync` |
//! | `setattr`, `metadata` | the length, owners, permissions and times |
//! | `xattr` | `setxattr`, `removexattr` |
//! | `links`, `copied_links` | symbolic and hard links; the emulation of the latter by copies |
//! | `remove` | `unlink`, `rmdir`, `rename` |

mod copied_links;
mod create;
mod links;
mod make_directory;
mod metadata;
mod remove;
mod setattr;
mod writing;
mod xattr;

pub use setattr::AttributeChanges;
pub use writing::WriteArgs;
