// SPDX-License-Identifier: Apache-2.0
//! A change of one extended attribute.
//!
//! It is applied to the metadata that it replaces, under the claim of the file's name. So it keeps
//! what another node has set, and its condition holds for the whole cluster.

use larder_core::{Attributes, Error, Result, Xattrs};
use larder_staging::has_room_for_xattrs;

use crate::refusal::{Refusal, no_attribute};

/// Sets or removes one extended attribute.
#[derive(Debug, Clone)]
pub struct XattrChange {
    /// The name, with its namespace.
    pub name: Vec<u8>,
    /// The new value, or `None` to remove the attribute.
    pub value: Option<Vec<u8>>,
    /// Whether the change fails if the attribute exists.
    pub must_be_new: bool,
    /// Whether the change fails unless the attribute exists.
    pub must_exist: bool,
}

impl XattrChange {
    /// Changes the metadata of a file or directory. After an error, that is as it was.
    pub(crate) fn apply_to(&self, attributes: &mut Attributes) -> Result<()> {
        let mut xattrs = Xattrs::of(attributes);
        self.check_condition(&xattrs)?;
        xattrs.set(&self.name, self.value.as_deref());
        let mut changed = attributes.clone();
        xattrs.apply_to(&mut changed);
        if !has_room_for_xattrs(attributes, &changed) {
            return Err(Refusal::NoSpace.error(format!(
                "{} does not fit in the object's metadata, which holds about 1,100 bytes of names \
                 and values; shorten it, or remove other attributes",
                self.name.escape_ascii()
            )));
        }
        *attributes = changed;
        Ok(())
    }

    /// Returns whether `xattrs` are as this change leaves them.
    pub(crate) fn is_applied(&self, xattrs: &Xattrs) -> bool {
        xattrs.get(&self.name) == self.value.as_deref()
    }

    /// Fails if `xattrs` have the attribute and must not, or lack it and must have it.
    pub(crate) fn check_condition(&self, xattrs: &Xattrs) -> Result<()> {
        match xattrs.get(&self.name) {
            Some(_) if self.must_be_new => Err(Error::already_exists("the attribute exists")),
            None if self.must_exist => Err(no_attribute()),
            _ => Ok(()),
        }
    }
}
