// SPDX-License-Identifier: Apache-2.0
//! The benchmarks, one module each. A benchmark starts its own servers and measures Larder and a
//! reference in the same rounds, alternating which goes first.

pub mod access_log;
pub mod amplification;
pub mod baseline;
pub mod cached_reads;
pub mod cluster;
pub mod data;
pub mod fast_link;
pub mod first_epoch;
pub mod full_cache;
pub mod fuse_read;
pub mod growth;
pub mod jobs;
pub mod memory;
pub mod miss;
pub mod mount;
pub mod noise;
pub mod pages;
pub mod parquet;
mod peers;
pub mod plan;
pub mod programs;
mod python;
pub mod range_reader;
pub mod remote_store;
pub mod restart;
pub mod rights;
pub mod s3_get;
pub mod scale;
pub mod small_files;
pub mod snapshot;
pub mod stat;
pub mod steps;
pub mod store_proxy;
pub mod streams;
pub mod tables;
pub mod training;
pub mod trees;
pub mod walk;
pub mod warm_mount;
pub mod wide_link;
pub mod wide_upload;
pub mod write;
