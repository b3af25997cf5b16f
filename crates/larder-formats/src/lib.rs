// SPDX-License-Identifier: Apache-2.0
//! Whether a file is whole, by what its format says of itself. The format is known by the name.
//!
//! Of tables and tensors only the structure is read; archives are read to their end, for they have
//! checksums.

mod archives;
mod ranges;
mod tables;
mod tensors;

use larder_core::{Error, Result};
pub use ranges::Fetch;
use ranges::{Ranges, Verdict};

/// Checks a file, if its format is known.
///
/// # Errors
/// `Corrupt` with what is wrong; else why its bytes could not be had.
pub async fn check(name: &str, length: u64, fetch: Fetch) -> Result<()> {
    let name = name.to_ascii_lowercase();
    let (format, check): (_, fn(&mut Ranges) -> Verdict) =
        match name.rsplit_once('.').unwrap_or_default() {
            (_, "parquet") => ("Parquet", |file| tables::parquet(file).map(drop)),
            (_, "orc") => ("ORC", tables::orc),
            (_, "avro") => ("Avro", tables::avro),
            (stem, end) if end == "tgz" || (end == "gz" && stem.ends_with(".tar")) => {
                ("tar", archives::tar_in_gzip)
            }
            (_, "gz") => ("gzip", archives::gzip),
            (_, "zst" | "zstd") => ("zstd", archives::zstd),
            (_, "zip" | "npz" | "jar" | "whl") => ("zip", archives::zip),
            (_, "tar") => ("tar", |file| archives::tar(file)),
            (_, "safetensors") => ("safetensors", tensors::safetensors),
            (_, "npy") => ("NumPy", tensors::numpy),
            _ => return Ok(()),
        };
    Ranges::read(length, fetch, check)
        .await?
        .map_err(|why| Error::corrupt(format!("it is no whole {format} file: {why}")))
}

/// The columns of a Parquet file, each with its type.
///
/// # Errors
/// As [`check`].
pub async fn schema(length: u64, fetch: Fetch) -> Result<Vec<String>> {
    Ranges::read(length, fetch, tables::parquet)
        .await?
        .map_err(|why| Error::corrupt(why.to_string()))
}
