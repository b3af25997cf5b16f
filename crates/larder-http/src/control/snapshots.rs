// SPDX-License-Identifier: Apache-2.0
//! The route for snapshots: an order in, lines of JSON out.

use axum::{body::Body, extract::State};
use futures::StreamExt;
use larder_core::Error;
use larder_snapshots::Order;

use super::routes::{Sent, received};
use crate::{Facts, problem::Refused};

pub(super) async fn order(State(facts): State<Facts>, sent: Sent<Order>) -> Result<Body, Refused> {
    let told = facts
        .snapshots
        .ok_or_else(|| Error::unsupported("there are no snapshots here"))?
        .order(received(sent)?);
    Ok(Body::from_stream(told.map(|line| serde_json::to_string(&line).map(|it| it + "\n"))))
}
