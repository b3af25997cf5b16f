// SPDX-License-Identifier: Apache-2.0
//! The encoding of journal records: fields in order, without names, and integers as LEB128.
//!
//! Every lookup and open writes a record, so this is much faster and smaller than JSON. Any change
//! to an encoding needs a new journal version.
//!
//! The encoders are `#[inline]`, so that the FUSE crate compiles them: this one is optimized for
//! size.

use std::time::{Duration, SystemTime};

use larder_client::{DirectoryEntry, Node};
use larder_core::{
    Attributes, ContentId, FileStatus, Key, MissingAttributes, MountName, Path, UnixMillis, Version,
};

/// A value that can be part of a journal record.
pub trait JournalField: Sized {
    /// Appends the value to `out`.
    fn encode(&self, out: &mut Vec<u8>);
    /// Takes a value from the front of `input`. Returns `None` if it is malformed.
    fn decode(input: &mut &[u8]) -> Option<Self>;
}

/// Implements [`JournalField`] for a struct, given all its fields, or for an enum, given all its
/// unit variants with their codes.
#[macro_export]
macro_rules! journal_field {
    (struct $name:ty { $($field:ident),+ $(,)? }) => {
        impl $crate::mount_journal::JournalField for $name {
            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                $($crate::mount_journal::JournalField::encode(&self.$field, out);)+
            }

            fn decode(input: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: $crate::mount_journal::JournalField::decode(input)?),+ })
            }
        }
    };
    (enum $name:ty { $($variant:ident = $code:literal),+ $(,)? }) => {
        impl $crate::mount_journal::JournalField for $name {
            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                out.push(match self { $(Self::$variant => $code),+ });
            }

            fn decode(input: &mut &[u8]) -> Option<Self> {
                match *input.split_off_first()? {
                    $($code => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }
    };
}

journal_field!(struct Path { mount, key });
journal_field!(struct FileStatus { length, version, modified, attributes, execute_bits });
journal_field!(struct DirectoryEntry { name, node });
journal_field!(
    enum MissingAttributes {
        Nothing = 0,
        Checksums = 1,
        All = 2,
    }
);
journal_field!(struct Attributes {
    content_type, content_encoding, content_language, content_disposition, cache_control, expires,
    storage_class, version_id, website_redirect, user, passed_on, missing, tags,
});

impl JournalField for u64 {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        let mut rest = *self;
        while rest >= 0x80 {
            out.push(rest.to_le_bytes()[0] | 0x80);
            rest >>= 7;
        }
        out.push(rest.to_le_bytes()[0]);
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        let mut value = 0;
        for shift in (0..Self::BITS).step_by(7) {
            let byte = *input.split_off_first()?;
            value |= Self::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }
}

/// Implements [`JournalField`] for types that are encoded as a `u64`.
macro_rules! as_integer {
    ($($name:ty),+) => {$(
        impl JournalField for $name {
            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                u64::from(*self).encode(out);
            }

            fn decode(input: &mut &[u8]) -> Option<Self> {
                u64::decode(input)?.try_into().ok()
            }
        }
    )+};
}

as_integer!(u8, u16, u32);

/// Implements [`JournalField`] for types that are encoded as text.
macro_rules! as_text {
    ($($name:ty: $parse:expr),+ $(,)?) => {$(
        impl JournalField for $name {
            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                (self.as_str().len() as u64).encode(out);
                out.extend_from_slice(self.as_str().as_bytes());
            }

            fn decode(input: &mut &[u8]) -> Option<Self> {
                let length = usize::try_from(u64::decode(input)?).ok()?;
                str::from_utf8(input.split_off(..length)?).ok().and_then($parse)
            }
        }
    )+};
}

as_text!(
    String: |text| Some(text.to_owned()),
    Version: |text| Some(Version::new(text)),
    MountName: |text| MountName::new(text).ok(),
    Key: |text| Key::from_stored(text).ok(),
);

impl JournalField for bool {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        Some(*input.split_off_first()? != 0)
    }
}

impl JournalField for ContentId {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0.to_le_bytes());
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        let bytes = input.split_off(..size_of::<u128>())?;
        Some(Self(u128::from_le_bytes(bytes.try_into().ok()?)))
    }
}

impl JournalField for UnixMillis {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.cast_unsigned().encode(out);
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        Some(Self(u64::decode(input)?.cast_signed()))
    }
}

impl JournalField for SystemTime {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        let since = self.duration_since(Self::UNIX_EPOCH);
        let is_earlier = since.is_err();
        let distance = since.unwrap_or_else(|it| it.duration());
        (is_earlier, (distance.as_secs(), distance.subsec_nanos())).encode(out);
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        let (is_earlier, (seconds, nanos)) = <(bool, (u64, u32))>::decode(input)?;
        let distance = Duration::from_secs(seconds).checked_add(Duration::new(0, nanos))?;
        match is_earlier {
            true => Self::UNIX_EPOCH.checked_sub(distance),
            false => Self::UNIX_EPOCH.checked_add(distance),
        }
    }
}

impl JournalField for Node {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        matches!(self, Self::File(_)).encode(out);
        if let Self::File(status) = self {
            status.encode(out);
        }
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        Some(Option::<FileStatus>::decode(input)?.map_or(Self::Directory, Self::File))
    }
}

impl<T: JournalField> JournalField for Option<T> {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        self.is_some().encode(out);
        if let Some(value) = self {
            value.encode(out);
        }
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        if bool::decode(input)? { T::decode(input).map(Some) } else { Some(None) }
    }
}

impl<T: JournalField> JournalField for Box<T> {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        T::encode(self, out);
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        T::decode(input).map(Self::new)
    }
}

impl<T: JournalField> JournalField for Vec<T> {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        (self.len() as u64).encode(out);
        self.iter().for_each(|value| value.encode(out));
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        (0..u64::decode(input)?).map(|_| T::decode(input)).collect()
    }
}

impl<A: JournalField, B: JournalField> JournalField for (A, B) {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        let (first, second) = self;
        first.encode(out);
        second.encode(out);
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        Some((A::decode(input)?, B::decode(input)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Example = ((Path, FileStatus), SystemTime);

    /// The bytes of version 1. If they change, a running mount cannot be adopted by an upgrade.
    const ENCODED: &[u8] = b"\x04lake\x04d/\xc3\xa4\xac\x02\x02v1\x05\
        \x01\x01\x03a/b\0\0\0\0\0\0\0\0\x01\x04mode\x03644\0\0\0\x07\x01\x02\x03";

    #[test]
    fn encoding_is_stable_and_truncation_is_detected() {
        let attributes = Attributes {
            content_type: Some("a/b".into()),
            user: vec![("mode".into(), "644".into())],
            ..Attributes::default()
        };
        let status = FileStatus {
            length: 300,
            version: Version::new("v1"),
            modified: UnixMillis(5),
            attributes: Some(Box::new(attributes)),
            execute_bits: 7,
        };
        let time = SystemTime::UNIX_EPOCH - Duration::new(2, 3);
        let example: Example = (("/lake/d/ä".parse().unwrap(), status), time);
        let mut encoded = Vec::new();
        example.encode(&mut encoded);
        assert_eq!(encoded, ENCODED);
        assert_eq!(Example::decode(&mut &encoded[..]), Some(example));
        assert!((0..encoded.len()).all(|end| Example::decode(&mut &encoded[..end]).is_none()));
    }
}
