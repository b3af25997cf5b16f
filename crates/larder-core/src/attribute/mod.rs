// SPDX-License-Identifier: Apache-2.0
//! Everything that a file carries besides its content, and what a copy does with it.
//!
//! [`Attributes`](crate::Attributes) holds the values. `catalog` groups them into the kinds that
//! the manual lists, and `carry` decides for each kind whether a copy keeps it, reports its loss,
//! or is refused. Adapters translate the values; they decide nothing about other stores.

mod carry;
mod catalog;

pub use carry::{Carried, Distance, Route, StoreDefaults, StoreFamily, StoreProfile};
pub use catalog::{Attribute, Encryption, Lookups, field};
