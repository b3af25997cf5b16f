// SPDX-License-Identifier: Apache-2.0
//! Checks what the process needs from its host: ports, credentials files, descriptors and memory.

use std::{
    net::{SocketAddr, TcpListener},
    path::PathBuf,
};

use larder_control::{Check, Verdict};
use larder_s3::AccessKeys;

use crate::{
    config::Config,
    credentials::add_file,
    machine::{DescriptorLimit, memory_limit},
};

/// A busy S3 front end runs out of file descriptors below this limit.
const DESCRIPTORS_MIN: u64 = 4096;

/// Checks that the front end `subject` could listen on `wanted`.
pub fn port(subject: &str, wanted: SocketAddr) -> Check {
    match TcpListener::bind(wanted) {
        Ok(_) => {
            let open = if wanted.ip().is_loopback() { "" } else { ", exposed to the network" };
            Check::new(Verdict::Ok, subject, format!("{wanted} is free{open}"))
        }
        Err(error) => {
            let message = format!(
                "cannot listen on {wanted} ({error}); choose another address with --{subject}"
            );
            Check::new(Verdict::Fail, subject, message)
        }
    }
}

/// Checks the additional credentials files of the S3 front end.
pub fn credentials(config: &Config) -> Vec<Check> {
    let files = config.s3.credentials_files.iter().flatten();
    let check = |file: &PathBuf| match add_file(&mut AccessKeys::new(), file) {
        Ok(()) => Check::new(Verdict::Ok, "keys", format!("{} is valid", file.display())),
        Err(error) => Check::new(Verdict::Fail, "keys", error.to_string()),
    };
    files.map(check).collect()
}

/// Checks the limit on open files.
pub fn descriptors() -> Check {
    let DescriptorLimit { soft, hard } = DescriptorLimit::current();
    if hard < DESCRIPTORS_MIN {
        let message =
            format!("the open file limit is only {hard}; raise it (ulimit -Hn, LimitNOFILE)");
        return Check::new(Verdict::Warn, "descriptors", message);
    }
    let raised =
        if soft < hard { format!(", raised to {hard} when larder starts") } else { String::new() };
    Check::new(Verdict::Ok, "descriptors", format!("limit {soft}{raised}"))
}

/// Checks that the memory budget leaves room for the page cache.
pub fn memory(config: &Config) -> Check {
    let limit = memory_limit();
    let budget = config.general.memory_budget();
    let summary = format!("budget {budget} of the {} that {} allows", limit.limit, limit.set_by);
    if budget.0 > limit.limit.0 / 2 {
        let message =
            format!("{summary}; lower memory_budget to leave space for the kernel page cache");
        return Check::new(Verdict::Warn, "memory", message);
    }
    Check::new(Verdict::Ok, "memory", summary)
}
