// SPDX-License-Identifier: Apache-2.0
//! What clients and workers say to each other: messages, bodies, and the service they form. Both
//! live in one process.
//!
//! Only what leaves the process can be serialised: what nodes ask each other ([`neighbour`]),
//! reports, and what the control socket takes and gives.

pub mod advice;
pub mod body;
mod choice;
pub mod job;
pub mod job_health;
mod listing;
pub mod message;
pub mod neighbour;
pub mod service;
mod stat;
mod typed;
pub mod waiting;
pub mod write;
