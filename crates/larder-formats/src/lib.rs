// SPDX-License-Identifier: Apache-2.0
//! Checks files for truncation and corruption using their format's own structure. The format is
//! chosen by file name. Also locates the tensors of a model file and the columns of a Parquet file.
//!
//! For tables and tensors only the structure is read; archives are read in full because they have
//! checksums. The parsers are written here because the formats' libraries allocate whatever a file
//! asks for, so one bad file could crash the node.

mod compression;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod model_header;
mod parquet;
mod parquet_columns;
mod reader;
mod tables;
mod tar;
mod tensors;
mod zip;

use larder_core::{ByteRange, Error, Result};
pub use model_header::model_tensors;
pub use parquet::footer_length as parquet_footer_length;
pub use parquet_columns::ColumnFilter;
pub use reader::Fetch;
use reader::{ParseResult, RangeReader};

/// Extensions of compressed files and archives that have no decoder here.
const UNSUPPORTED: [&str; 15] = [
    "xz", "txz", "lzma", "lz", "bz2", "tbz", "tbz2", "lz4", "lzo", "br", "sz", "snappy", "z", "7z",
    "rar",
];

/// The result of a check that found no damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckOutcome {
    /// The file passed every test that its format allows.
    Intact,
    /// The format is recognised, but the file could not be validated, for this reason.
    Unchecked(&'static str),
    /// The file name matches no known format. Nothing was read.
    UnknownFormat,
}

/// Checks a file, if its format is known.
///
/// Fails with `Corrupt`, describing the damage; otherwise the error from reading the file.
pub async fn check(name: &str, length: u64, fetch: Fetch) -> Result<CheckOutcome> {
    let name = name.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    // Skip AppleDouble files: macOS stores a file's metadata in a sidecar with the same name and a
    // `._` prefix.
    if name.starts_with("._") {
        return Ok(CheckOutcome::UnknownFormat);
    }
    let (stem, end) = name.rsplit_once('.').unwrap_or_default();
    let (format, check): (_, fn(&mut RangeReader) -> ParseResult) =
        match (stem.rsplit_once('.').unwrap_or_default().1, end) {
            (_, "parquet") => ("Parquet", parquet::check),
            ("parquet", "gz" | "gzip" | "zst" | "zstd") => ("Parquet", compressed_parquet),
            (_, "orc") => ("ORC", tables::orc),
            (_, "avro") => ("Avro", tables::avro),
            (_, "tgz" | "tzst") | ("tar", "gz" | "zst" | "zstd") => ("tar", tar::by_content),
            (_, "gz") => ("gzip", compression::gzip),
            (_, "zst" | "zstd") => ("zstd", compression::zstd),
            (_, "zip" | "npz" | "jar" | "whl") => ("zip", zip::check),
            (_, "tar") => ("tar", tar::by_name),
            (_, "safetensors") => ("safetensors", tensors::safetensors),
            (_, "npy") => ("NumPy", tensors::numpy),
            _ if UNSUPPORTED.contains(&end) => {
                return Ok(CheckOutcome::Unchecked(compression::NO_DECODER));
            }
            _ => return Ok(CheckOutcome::UnknownFormat),
        };
    RangeReader::read(length, fetch, move |file| check(file).map(|()| file.outcome()))
        .await?
        .map_err(|why| Error::corrupt(format!("truncated or corrupt {format} file: {why}")))
}

/// Checks a file named like `*.parquet.gz`. The suffix usually names the page compression, but
/// sometimes the entire file is compressed.
fn compressed_parquet(file: &mut RangeReader) -> ParseResult {
    if file.matches_at(0, b"PAR") {
        parquet::check(file)
    } else if file.matches_at(0, compression::GZIP) {
        compression::gzip(file)
    } else {
        compression::zstd(file)
    }
}

/// Returns the columns of a Parquet file, each with its type.
pub async fn schema(length: u64, fetch: Fetch) -> Result<Vec<String>> {
    RangeReader::read(length, fetch, parquet::columns)
        .await?
        .map_err(|why| Error::corrupt(why.to_string()))
}

/// Returns the ranges of a Parquet file that a query of some columns reads: their chunks and Bloom
/// filters, the page indexes and the footer. If the footer is encrypted, that is the whole file.
pub async fn parquet_column_ranges(
    length: u64,
    fetch: Fetch,
    is_wanted: ColumnFilter,
) -> Result<Vec<ByteRange>> {
    RangeReader::read(length, fetch, move |file| parquet_columns::ranges(file, &is_wanted))
        .await?
        .map_err(|why| Error::corrupt(format!("truncated or corrupt Parquet file: {why}")))
}
