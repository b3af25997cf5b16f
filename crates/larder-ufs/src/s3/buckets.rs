// SPDX-License-Identifier: Apache-2.0
//! ListBuckets: the buckets that are visible to the credentials.

use http::{Method, StatusCode};
use larder_core::{Clock, Error, Result};

use crate::{capabilities::CapabilityTable, environment::Environment, settings::S3Config};

use super::{
    client::{BucketClient, S3Call},
    endpoint::BucketEndpoint,
    endpoint::S3Root,
    store::S3Store,
    xml,
};

/// Maximum size of a response page, in bytes.
const PAGE_MAX: usize = 8 << 20;
/// Maximum number of ListBuckets pages to read, enough for 100,000 buckets.
const PAGES_MAX: usize = 100;

/// A bucket in a ListBuckets response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketInfo {
    /// The bucket name.
    pub name: String,
    /// The bucket's region, if the store reports it.
    pub region: Option<String>,
    /// The creation date, as formatted by the store.
    pub created: Option<String>,
}

impl S3Store {
    /// Returns the bucket's creation date, which only ListBuckets reports.
    pub(crate) async fn bucket_creation_date(&self) -> Result<Option<String>> {
        let settings = &self.opened_with.settings;
        let environment = &self.opened_with.environment;
        let client = &self.client;
        let all = Box::pin(list_buckets(settings, environment, client.http.clock().clone()));
        let mut all = self.meter.count("list", all).await?.into_iter();
        Ok(all.find(|bucket| bucket.name == client.endpoint.bucket).and_then(|it| it.created))
    }
}

/// Lists the buckets of a store, in the order that the store returns them.
/// Returns the store's error, e.g. `Denied` if the credentials may not list buckets.
pub async fn list_buckets(
    settings: &S3Config,
    environment: &Environment,
    clock: Clock,
) -> Result<Vec<BucketInfo>> {
    let settings = settings.completed_from(environment);
    let root_location = S3Root { bucket: String::new(), prefix: String::new() };
    let endpoint = BucketEndpoint::new(root_location, &settings)?;
    // A fresh capability table is enough, because detected capabilities do not affect a request
    // without a bucket.
    let capabilities = CapabilityTable::default().for_bucket(endpoint.authority(), "");
    let client = BucketClient::new(endpoint, capabilities, &settings, environment, clock)?;
    let what = format!("the list of buckets at {}", client.endpoint.authority());
    let mut buckets = Vec::new();
    let mut token = String::new();
    for _ in 0..PAGES_MAX {
        // Request pagination, because AWS only includes regions in paginated responses.
        let mut query = vec![("max-buckets", "1000")];
        if !token.is_empty() {
            query.push(("continuation-token", &token));
        }
        let reply = client.send(S3Call::new(Method::GET, None).query(&query)).await?;
        if reply.status() != StatusCode::OK {
            return Err(client.response_error(reply, &what).await);
        }
        let http = &client.http;
        let document = http.collect(reply.into_body(), PAGE_MAX, http.read_timeout()).await?;
        let root = xml::parse(&document)?;
        if root.name != "ListAllMyBucketsResult" {
            return Err(Error::unavailable(format!("invalid response from the store for {what}")));
        }
        let listed = root.all("Buckets").flat_map(|all| all.all("Bucket"));
        buckets.extend(listed.filter_map(|bucket| {
            let region = bucket.text("BucketRegion").map(str::to_owned);
            let created = bucket.text("CreationDate").map(str::to_owned);
            Some(BucketInfo { name: bucket.text("Name")?.to_owned(), region, created })
        }));
        match root.text("ContinuationToken").filter(|next| !next.is_empty() && *next != token) {
            Some(next) => token = next.to_owned(),
            None => break,
        }
    }
    Ok(buckets)
}
