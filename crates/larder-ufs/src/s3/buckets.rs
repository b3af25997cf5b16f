// SPDX-License-Identifier: Apache-2.0
//! All buckets that the credentials can list.

use http::{Method, StatusCode};
use larder_core::{Clock, Error, Result};

use crate::{abilities::Abilities, environment::Environment, settings::S3Config};

use super::{
    client::{Call, Client},
    endpoint::Endpoint,
    store::{Root, S3Store},
    xml,
};

/// Bytes of a page at most.
const PAGE_MAX: usize = 8 << 20;
/// Pages read at most: 100,000 buckets.
const PAGES_MAX: usize = 100;

/// A bucket of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bucket {
    /// Its name.
    pub name: String,
    /// Where it lies, if the store says so.
    pub region: Option<String>,
    /// When it was made, in the words of the store.
    pub created: Option<String>,
}

impl S3Store {
    /// When its bucket was made; only the list of all tells.
    pub(crate) async fn created(&self) -> Result<Option<String>> {
        let ((settings, environment), client) = (&self.opened_with, &self.client);
        let all = Box::pin(buckets(settings, environment, client.http.clock().clone()));
        let mut all = self.meter.count("list", all).await?.into_iter();
        Ok(all.find(|bucket| bucket.name == client.endpoint.bucket).and_then(|it| it.created))
    }
}

/// The buckets of a store, in its order.
///
/// # Errors
/// What the store answered; `Denied` where the credentials may not list buckets.
pub async fn buckets(
    settings: &S3Config,
    environment: &Environment,
    clock: Clock,
) -> Result<Vec<Bucket>> {
    let settings = settings.completed_from(environment);
    let place = Root { bucket: String::new(), prefix: String::new() };
    let endpoint = Endpoint::new(place, &settings)?;
    // This request names no bucket, so nothing that is learnt of stores changes it.
    let abilities = Abilities::default().of(endpoint.authority());
    let client = Client::new((endpoint, abilities), &settings, environment, clock)?;
    let what = format!("the list of buckets at {}", client.endpoint.authority());
    let (mut buckets, mut token) = (Vec::new(), String::new());
    for _ in 0..PAGES_MAX {
        // Amazon tells regions only to who asks for pages.
        let mut query = vec![("max-buckets", "1000")];
        if !token.is_empty() {
            query.push(("continuation-token", &token));
        }
        let reply = client.send(Call::new(Method::GET, None).query(&query)).await?;
        if reply.status() != StatusCode::OK {
            return Err(client.refused(reply, &what).await);
        }
        let http = &client.http;
        let document = http.collect(reply.into_body(), PAGE_MAX, http.read_timeout()).await?;
        let root = xml::parse(&document)?;
        if root.name() != "ListAllMyBucketsResult" {
            return Err(Error::unavailable(format!("the store's reply for {what} is none")));
        }
        let listed = root.all("Buckets").flat_map(|all| all.all("Bucket"));
        buckets.extend(listed.filter_map(|bucket| {
            let region = bucket.text("BucketRegion").map(str::to_owned);
            Some(Bucket {
                name: bucket.text("Name")?.to_owned(),
                region,
                created: bucket.text("CreationDate").map(str::to_owned),
            })
        }));
        match root.text("ContinuationToken").filter(|next| !next.is_empty() && *next != token) {
            Some(next) => token = next.to_owned(),
            None => break,
        }
    }
    Ok(buckets)
}
