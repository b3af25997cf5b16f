// SPDX-License-Identifier: Apache-2.0
//! The server: reads its configuration, wires the other crates together, and runs them.
//!
//! | module | responsibility |
//! |---|---|
//! | `up` | starts, reloads, restarts and stops the server |
//! | `config`, `effective` | the settings, and their values after all layers are applied |
//! | `global_arguments`, `override_arguments`, `server_arguments` | the flags that it reads |
//! | `cache_argument`, `launch_settings` | one of those flags; all, as a node remembers them |
//! | `state`, `state_location`, `credentials` | its local files |
//! | `machine`, `diagnosis` | the limits of the machine, and the checks of it and of the stores |
//! | `bench` | measures reads and writes for `larder bench` |
//! | `logging`, `output`, `exit` | how the process reports, and its exit codes |
//!
//! It knows no command. Those of the `larder` binary use it to find the server, and to check a
//! configuration as the server would.

pub mod bench;
pub mod cache_argument;
pub mod config;
pub mod credentials;
pub mod diagnosis;
pub mod effective;
pub mod exit;
pub mod global_arguments;
pub mod launch_settings;
pub mod logging;
pub mod machine;
pub mod max_delete;
pub mod output;
pub mod override_arguments;
pub mod server_arguments;
pub mod state;
pub mod state_location;
pub mod up;
