// SPDX-License-Identifier: Apache-2.0
//! Listings: the answers to who lists (`answer`), the pages of them that are kept (`kept`), and the
//! files that are other ones than a listing said (`planned`), of which no part is given (`refuse`).
//! `served` tracks what cached pages have shown to planners, and `consistency` holds reads to it.

mod announced;
mod answer;
mod consistency;
mod kept;
mod news;
mod owner;
mod planned;
mod refuse;
mod served;

pub(crate) use announced::AnnouncedVersions;
pub(crate) use kept::{ListKey, Listed, Listings, Reach, Says, is_same};
pub(crate) use news::News;
pub(crate) use planned::Planned;
pub(crate) use served::ServedVersions;
