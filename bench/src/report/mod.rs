// SPDX-License-Identifier: Apache-2.0
//! Benchmark results: rows of per-round measurements, rendered as a table, a chart or JSON.

pub mod chart;
pub mod json;
pub mod row;
pub mod table;
