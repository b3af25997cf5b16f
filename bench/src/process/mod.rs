// SPDX-License-Identifier: Apache-2.0
//! The servers that benchmarks start and stop: nginx, other mounts, stores, Larder and its proxy.
//!
//! Each uses free ports and a scratch directory, and is terminated by process id when dropped, even
//! after an error.

pub mod bindfs;
pub mod child;
pub mod cpu;
pub mod gateway;
pub mod generated_store;
pub mod juicefs;
pub mod larder;
pub mod memory_group;
pub mod minio;
pub mod network;
pub mod nginx;
pub mod null_mount;
pub mod pace;
pub mod rclone;
pub mod s3fs;
pub mod store_proxy;
pub mod upload_sink;
pub mod wait;
