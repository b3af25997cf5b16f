// SPDX-License-Identifier: Apache-2.0
//! The interface between clients and workers, which run in the same process: messages, bodies and
//! the service traits.
//!
//! Only types that leave the process are serializable: peer messages ([`peer`]), reports, and the
//! requests and responses of the control socket.

pub mod advice;
pub mod batch;
pub mod bill;
pub mod body;
pub mod dataset;
mod file_result;
pub mod interest;
pub mod job;
mod job_command;
pub mod job_health;
mod job_options;
mod job_peers;
mod listing;
mod load_progress;
pub mod lock_report;
pub mod message;
pub mod move_lock;
pub mod peer;
mod piece_read;
pub mod prefetch;
pub mod rename;
pub mod service;
mod stat;
pub mod table;
pub mod waiting;
mod whole_file;
pub mod write;
pub mod zone;
