// SPDX-License-Identifier: Apache-2.0
//! The benches, one file each. Each starts what it needs and measures a thing and its reference
//! in the same minute, round by round, each side in turn first.

pub mod access_log;
pub mod amplification;
pub mod asked;
pub mod cluster;
pub mod data;
pub mod fuse_read;
pub mod growth;
pub mod jobs;
pub mod memory;
pub mod miss;
pub mod mount;
pub mod noise;
pub mod pages;
pub mod parquet;
pub mod plan;
pub mod rights;
pub mod s3_get;
pub mod scene;
pub mod small_files;
pub mod snapshot;
pub mod stat;
pub mod steps;
pub mod store_proxy;
pub mod streams;
pub mod trees;
pub mod walk;
pub mod write;
