// SPDX-License-Identifier: Apache-2.0
//! The actions of a Delta log, as far as they determine a table's files and columns.

use std::collections::HashMap;

use percent_encoding::percent_decode_str;
use serde::Deserialize;

/// The fields of [`Action`] that a checkpoint has. Its `remove` actions only serve the vacuum.
pub(super) const CHECKPOINT_COLUMNS: [(&str, &[&str]); 4] = [
    ("add", &["path", "size", "deletionVector"]),
    ("sidecar", &["path"]),
    ("protocol", &["minReaderVersion", "readerFeatures"]),
    ("metaData", &["schemaString", "configuration"]),
];

const Z85_DIGITS: &str =
    "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#";
/// The length of a UUID in Z85.
const Z85_UUID_LENGTH: usize = 20;

/// One line of a commit, or one row of a checkpoint.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Action {
    pub(super) add: Option<Box<FileAction>>,
    pub(super) remove: Option<Box<FileAction>>,
    pub(super) sidecar: Option<Box<FileAction>>,
    pub(super) protocol: Option<Box<Protocol>>,
    pub(super) meta_data: Option<Box<TableMetadata>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct FileAction {
    /// A percent-encoded URI, usually relative to the table.
    path: String,
    pub(super) size: Option<u64>,
    pub(super) deletion_vector: Option<DeletionVector>,
}

#[derive(Debug, Deserialize, PartialEq, Eq, Hash)]
#[serde(rename_all = "camelCase")]
pub(super) struct DeletionVector {
    storage_type: String,
    path_or_inline_dv: String,
    offset: Option<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Protocol {
    pub(super) min_reader_version: u64,
    pub(super) reader_features: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TableMetadata {
    pub(super) schema_string: Option<String>,
    pub(super) configuration: Option<HashMap<String, Option<String>>>,
}

impl FileAction {
    pub(super) fn uri(&self) -> String {
        decode(&self.path)
    }
}

impl DeletionVector {
    /// Returns the URI of the file that holds the vector, or `None` if the log holds it.
    pub(super) fn uri(&self) -> Result<Option<String>, String> {
        let text = &self.path_or_inline_dv;
        let invalid = || format!("invalid deletion vector '{text:.100}'");
        match self.storage_type.as_str() {
            "i" => Ok(None),
            "p" => Ok(Some(decode(text))),
            "u" => {
                let at = text.len().checked_sub(Z85_UUID_LENGTH).ok_or_else(invalid)?;
                let (directory, encoded) = text.split_at_checked(at).ok_or_else(invalid)?;
                let uuid = z85_uuid(encoded).ok_or_else(invalid)?;
                let slash = if directory.is_empty() { "" } else { "/" };
                Ok(Some(format!("{directory}{slash}deletion_vector_{uuid}.bin")))
            }
            _ => Err(invalid()),
        }
    }
}

fn decode(uri: &str) -> String {
    percent_decode_str(uri).decode_utf8_lossy().into_owned()
}

fn z85_uuid(encoded: &str) -> Option<String> {
    let word = |digits: &[u8]| {
        let number = digits.iter().try_fold(0_u32, |number, digit| {
            let digit = u32::try_from(Z85_DIGITS.find(char::from(*digit))?).ok()?;
            number.checked_mul(85)?.checked_add(digit)
        });
        number.map(|number| format!("{number:08x}"))
    };
    let mut uuid: String = encoded.as_bytes().chunks(5).map(word).collect::<Option<_>>()?;
    [20, 16, 12, 8].into_iter().for_each(|at| uuid.insert(at, '-'));
    Some(uuid)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uri(storage_type: &str, text: &str) -> Result<Option<String>, String> {
        let storage_type = storage_type.into();
        let path_or_inline_dv = text.into();
        DeletionVector { storage_type, path_or_inline_dv, offset: None }.uri()
    }

    #[test]
    fn a_vector_is_found_as_in_the_example_of_the_protocol() {
        let expected = "ab/deletion_vector_d2c639aa-8816-431a-aaf6-d3fe2512ff61.bin";
        assert_eq!(uri("u", "ab^-aqEH.-t@S}K{vb[*k^"), Ok(Some(expected.into())));
        assert_eq!(uri("i", "anything"), Ok(None));
        for invalid in ["short", &"#".repeat(20), &"é".repeat(10), &"é".repeat(11)[..22]] {
            assert!(uri("u", invalid).is_err(), "{invalid}");
        }
    }
}
