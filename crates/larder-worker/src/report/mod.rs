// SPDX-License-Identifier: Apache-2.0
//! Reports for users: the state of the worker (`status`), the cached state of one file (`explain`),
//! and the estimated effect of other cache sizes (`advice`).

mod advice;
mod bill;
mod explain;
mod status;

pub(crate) use explain::Explainer;
pub(crate) use status::Reporter;
