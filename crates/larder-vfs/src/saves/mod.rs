// SPDX-License-Identifier: Apache-2.0
//! Brings drafts to the store. [`SavePipeline::save`] is the one way to save a draft under its own
//! name, and a [`SaveReason`] selects its steps.
//!
//! | module | responsibility |
//! |---|---|
//! | `closing` | whether the close of a descriptor saves the file |
//! | `release` | closing a handle, and saving a draft that has no writer |
//! | `turns` | the task that saves a draft in the turns of its queue |
//! | `batching` | the permissions and times that wait for rsync's rename |
//! | `pipeline` | the steps of a save |
//! | `claims` | the claims that a draft needs until it is saved |
//! | `upload` | the upload, and what its outcome means for the draft |
//! | `links` | the names that were linked to an open draft |
//! | `state` | the parts that a save uses |

mod batching;
mod claims;
mod closing;
mod links;
mod pipeline;
mod release;
mod state;
mod turns;
mod upload;

pub(crate) use links::{draft_link, link_attributes};
pub(crate) use pipeline::SaveReason;
pub(crate) use state::SavePipeline;
