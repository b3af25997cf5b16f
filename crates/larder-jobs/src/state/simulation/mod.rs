// SPDX-License-Identifier: Apache-2.0
//! Seeded simulations of one job on several nodes.

mod ranges;
mod work;
