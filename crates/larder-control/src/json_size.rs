// SPDX-License-Identifier: Apache-2.0
//! Bounds what parsing a JSON text can cost. A limit on its length is not enough, because a value
//! of two bytes may take hundreds in memory.

use larder_core::{Error, Result};

/// Fails with `Invalid` if `json` has more than `values_max` values. Allocates nothing, and leaves
/// all other errors to the parser.
pub fn check_json_size(json: &[u8], values_max: usize) -> Result<()> {
    let mut values = 0;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            // One of these precedes each element of an array, and each field of an object.
            b',' | b'[' | b'{' if !is_in_string => values += 1,
            _ => {}
        }
        if values > values_max {
            return Err(Error::invalid(format!(
                "the request has more than {values_max} JSON values; split it"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_and_fields_count_but_the_content_of_strings_does_not() {
        let json = br#"[{"a": "[{,\",", "b\\": [1, 2]}]"#;
        assert!(check_json_size(json, 5).is_ok());
        assert!(check_json_size(json, 4).is_err());
    }
}
