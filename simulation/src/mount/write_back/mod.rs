// SPDX-License-Identifier: Apache-2.0
//! Checks the promise of write-back, on one node and on two.
//!
//! A program writes whole files, markers among them, while the store fails, its requests overtake
//! each other, another client writes, and the server crashes, freezes or is cut off. The store is
//! checked after each change, because the machine and its disk could be lost at any moment.
//!
//! | module | responsibility |
//! |---|---|
//! | `program` | the actions of a program, and how they are drawn |
//! | `run` | performs them |
//! | `observer` | which states the store may go through |

mod observer;
mod program;
mod run;

pub(crate) use observer::Observer;
pub(crate) use program::{MARKERS, Program};
pub(crate) use run::run;
