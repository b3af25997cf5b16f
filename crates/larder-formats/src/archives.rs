// SPDX-License-Identifier: Apache-2.0
//! gzip, zstd, zip and tar.

use std::io::{BufRead, BufReader, Read, copy, sink};

use flate2::{bufread::GzDecoder, read::MultiGzDecoder};
use zip::{ZipArchive, result::ZipError};

use crate::ranges::{Ranges, Verdict, holds};

fn to_end(mut bytes: impl Read) -> Verdict {
    Ok(copy(&mut bytes, &mut sink()).map(drop)?)
}

pub(crate) fn gzip(file: &mut Ranges) -> Verdict {
    let mut file = BufReader::new(file);
    loop {
        to_end(GzDecoder::new(&mut file))?;
        // Who writes in blocks fills the last one with zeros.
        if file.fill_buf()?.iter().all(|byte| *byte == 0) {
            return Ok(());
        }
    }
}

pub(crate) fn zstd(file: &mut Ranges) -> Verdict {
    let mut bytes = zstd::Decoder::new(file)?;
    // As `zstd --long=31` writes large dumps.
    bytes.window_log_max(31)?;
    to_end(bytes)
}

pub(crate) fn zip(file: &mut Ranges) -> Verdict {
    let mut archive = ZipArchive::new(file)?;
    (0..archive.len()).try_for_each(|at| match archive.by_index(at) {
        // Encrypted, or packed in a rare way.
        Err(ZipError::UnsupportedArchive(_) | ZipError::CompressionMethodNotSupported(_)) => Ok(()),
        member => to_end(member?),
    })
}

pub(crate) fn tar(file: impl Read) -> Verdict {
    let mut archive = tar::Archive::new(file);
    archive.entries()?.try_for_each(|member| member.map(drop))?;
    holds(
        copy(&mut archive.into_inner(), &mut sink())? >= 512,
        "the blocks that end it are missing",
    )
}

pub(crate) fn tar_in_gzip(file: &mut Ranges) -> Verdict {
    tar(MultiGzDecoder::new(file))
}
