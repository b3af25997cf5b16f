// SPDX-License-Identifier: Apache-2.0
//! Declares settings, so that a library can own the table that configures it.
//!
//! [`settings!`] generates a struct and the [`Section`] that describes it (`describe`). `value` has
//! the types that settings can have, and `suggest` finds the name that a typo stands for. Files,
//! flags and the order of their layers belong to the binary.

mod describe;
mod duration;
mod suggest;
mod value;

pub use describe::{Field, Section, Shape};
pub use duration::HumanDuration;
pub use suggest::nearest;
pub use value::{FromStrVisitor, SettingType};
