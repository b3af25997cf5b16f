// SPDX-License-Identifier: Apache-2.0
//! `larder doctor --store`: runs the storage conformance suite on one mount. A running server does
//! it, because only the server may have the credentials.

use std::path::Path;

use larder_control::{Check, ControlClient, ControlError};
use larder_core::Result;
use larder_server::{
    diagnosis::stores::compatibility,
    effective::EffectiveConfig,
    exit::CliResult,
    up::{add_saved_mounts, check, open_stores},
};

use super::store_context;

pub(super) async fn checks(
    mount: &str,
    state: &Path,
    own: Result<EffectiveConfig>,
) -> CliResult<Vec<Check>> {
    match ControlClient::connect(state).await {
        Ok(control) => Ok(control.post("/v1/stores/test", &mount).await?),
        Err(ControlError::NotRunning(_)) => {
            let mut own = own?;
            add_saved_mounts(&mut own)?;
            check(&own.config)?;
            let stores = open_stores(&own.config, &store_context(state))?;
            Ok(compatibility(stores, mount).await?)
        }
        Err(error) => Err(error.into()),
    }
}
