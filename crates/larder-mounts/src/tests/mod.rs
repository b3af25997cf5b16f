// SPDX-License-Identifier: Apache-2.0
//! Tests of whole registries, each with a real worker and client, on a simulated network.

mod adoption;
mod commands;
mod fixture;
mod merges;
mod reload;
mod saved;
mod table;
