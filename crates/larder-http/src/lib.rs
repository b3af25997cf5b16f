// SPDX-License-Identifier: Apache-2.0
//! The HTTP front end: two listeners that translate requests into calls on the lower layers.
//!
//! [`PublicFrontEnd`] listens on TCP. Health, readiness, metrics and the dashboard's statistics are
//! public; file names, administrative actions and Hugging Face files need an access key.
//! [`ControlFrontEnd`] serves the CLI on a Unix socket in the state directory, which only the
//! directory's owner can access.

mod api;
mod audit;
mod auth;
mod browse;
mod control;
mod extract;
mod hub;
mod page;
mod problem;
mod public;
mod readiness;
mod scrape;
mod serve;
mod status;
mod timing;
mod webhook;

pub use control::{AdminSlot, ControlFrontEnd, MountControl, NodeAdmin, RestartHook, StoreProbe};
pub use public::PublicFrontEnd;
pub use readiness::Readiness;
pub use status::HttpContext;
