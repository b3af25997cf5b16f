// SPDX-License-Identifier: Apache-2.0
//! The server's side of `larder bench`: measures reads of the user's data, and names their limit.
//!
//! It runs in the server, which has the credentials, all cores, and the record of what each read
//! waits for. No data crosses the control socket, and so no front end is measured. Every read and
//! write is a call of `Filesystem` on behalf of the caller.
//!
//! | module | responsibility |
//! |---|---|
//! | `service` | admits one run at a time, and streams its lines |
//! | `context` | the validated options of a run, and what it works with |
//! | `plan` | chooses each row's `sample`, within the `room` that the cache has |
//! | `rows` | measures the rows in turn, by `reads` and `writes` |
//! | `pass` | runs concurrent requests, and returns their `measurement` |
//! | `limit` | derives the limit from measurements |

mod context;
mod limit;
mod measurement;
mod pass;
mod plan;
mod reads;
mod room;
mod rows;
mod sample;
mod service;
mod writes;

pub use measurement::throughput;
pub(crate) use service::BenchService;
