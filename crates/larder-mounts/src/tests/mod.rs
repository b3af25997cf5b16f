// SPDX-License-Identifier: Apache-2.0
//! Tests of whole registries, each with a real worker and client, on a simulated network.

mod commands;
mod fixture;
mod merges;
mod publish;
mod reload;
mod saved;
mod table;
