// SPDX-License-Identifier: Apache-2.0
//! Receives messages from an Amazon SQS queue, by its JSON protocol. Credentials are found as for
//! an S3 store.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, Uri, header::CONTENT_TYPE};
use larder_core::{Clock, Error, ErrorKind, Result};
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde_json::{Value, json};

use super::credentials::{AwsAuthenticator, S3Signer};
use crate::{
    environment::Environment,
    http::{
        HttpClientSettings, OutgoingBody, Proxies, StoreHttpClient,
        authenticate::send_authenticated,
    },
    settings::S3Config,
};

/// The most that SQS allows: messages per request, and the seconds that it waits for one.
const MESSAGES_MAX: u32 = 10;
const LONG_POLL_S: u64 = 20;
/// How long a response may take beyond the long poll.
const RESPONSE_WAIT: Duration = Duration::from_secs(10);
/// Ten messages of 1 MiB, with their escapes.
const REPLY_MAX: usize = 32 << 20;

/// A client of one queue.
#[derive(derive_more::Debug)]
#[debug("SqsQueue({url:?})")]
pub struct SqsQueue {
    url: String,
    endpoint: String,
    region: String,
    http: StoreHttpClient,
    signer: S3Signer,
}

/// A message that stays in the queue until it is deleted.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SqsMessage {
    /// The message's text.
    pub body: String,
    receipt_handle: String,
}

impl SqsQueue {
    /// Creates a client without sending a request. The region comes from `settings`, or else from
    /// the URL, or else from the environment.
    ///
    /// Fails with `Invalid` if the URL or a setting is invalid.
    pub fn new(
        url: &str,
        settings: &S3Config,
        environment: &Environment,
        clock: Clock,
    ) -> Result<Self> {
        let parsed = url.parse::<Uri>().ok().filter(|it| it.path().len() > 1);
        let parts = parsed.as_ref().and_then(|it| it.scheme_str().zip(it.authority()));
        let Some((scheme @ ("http" | "https"), authority)) = parts else {
            return Err(Error::invalid(format!(
                "'{url}' is not the URL of a queue; expected \
                 https://sqs.REGION.amazonaws.com/ACCOUNT/QUEUE"
            )));
        };
        let region = settings.region.clone().or_else(|| region_in(authority.host()));
        let settings = settings.completed_from(environment);
        let http_settings =
            HttpClientSettings { ca_file: settings.ca_file.clone(), ..Default::default() };
        let http =
            StoreHttpClient::new(&http_settings, Proxies::for_stores(environment), clock.clone())?;
        let for_credentials = http.with_proxies(Proxies::for_credentials(environment));
        Ok(Self {
            url: url.to_owned(),
            endpoint: format!("{scheme}://{authority}/"),
            signer: S3Signer::new(&settings, environment, for_credentials, clock),
            region: region.or(settings.region).unwrap_or_else(|| "us-east-1".to_owned()),
            http,
        })
    }

    /// Returns the messages that are in the queue now.
    ///
    /// Fails if the queue does not respond or refuses the request.
    pub async fn receive(&self) -> Result<Vec<SqsMessage>> {
        self.receive_within(0).await
    }

    /// Like [`SqsQueue::receive`], but waits up to 20 seconds for a message.
    pub async fn wait_for_messages(&self) -> Result<Vec<SqsMessage>> {
        self.receive_within(LONG_POLL_S).await
    }

    /// Deletes messages that were received together.
    ///
    /// Fails if any message stays in the queue. It is then received again.
    pub async fn delete(&self, messages: &[SqsMessage]) -> Result<()> {
        let handles = messages.iter().map(|message| &message.receipt_handle);
        let entry = |(id, it): (usize, _)| json!({"Id": id.to_string(), "ReceiptHandle": it});
        let entries: Vec<Value> = handles.enumerate().map(entry).collect();
        let reply = self.call("DeleteMessageBatch", json!({"Entries": entries})).await?;
        match reply["Failed"][0]["Code"].as_str() {
            Some(code) => {
                Err(Error::unavailable(format!("DeleteMessageBatch failed: {code:.100}")))
            }
            None => Ok(()),
        }
    }

    async fn receive_within(&self, seconds: u64) -> Result<Vec<SqsMessage>> {
        let request = json!({"MaxNumberOfMessages": MESSAGES_MAX, "WaitTimeSeconds": seconds});
        let reply = self.call("ReceiveMessage", request).await?;
        let messages = Option::deserialize(&reply["Messages"]).map(Option::unwrap_or_default);
        messages.map_err(|error| {
            Error::unavailable("the queue sent invalid messages").with_source(error)
        })
    }

    async fn call(&self, action: &str, mut parameters: Value) -> Result<Value> {
        parameters["QueueUrl"] = self.url.as_str().into();
        let body = Bytes::from(parameters.to_string());
        let request = Request::post(&self.endpoint)
            .header(CONTENT_TYPE, "application/x-amz-json-1.0")
            .header("x-amz-target", format!("AmazonSQS.{action}"))
            .header("x-amz-content-sha256", hex::encode(digest(&SHA256, &body)))
            .body(OutgoingBody::empty());
        let request =
            request.map_err(|error| Error::invalid("invalid queue URL").with_source(error))?;
        let signer = &self.signer;
        let region = &self.region;
        let credentials = AwsAuthenticator { signer, service: "sqs", region, client_keys: None };
        let wait = Duration::from_secs(LONG_POLL_S) + RESPONSE_WAIT;
        let send = |signed: Request<OutgoingBody>, _| {
            self.http.exchange(signed.map(|_| body.clone()), REPLY_MAX, wait)
        };
        let reply = send_authenticated(&credentials, self.http.clock(), request, send).await?;
        let status = reply.status();
        let json = serde_json::from_slice::<Value>(reply.body());
        if status.is_success() {
            return json.map_err(|_| Error::unavailable("the response is not that of SQS"));
        }
        Err(response_error(action, status, &json.unwrap_or_default()))
    }
}

/// Returns the region in a host name such as `sqs.eu-west-1.amazonaws.com`, or in the host name of
/// a VPC endpoint.
fn region_in(host: &str) -> Option<String> {
    let mut labels = host.split('.').skip_while(|label| !matches!(*label, "sqs" | "sqs-fips"));
    labels.nth(1).filter(|label| label.contains('-')).map(str::to_owned)
}

fn response_error(action: &str, status: StatusCode, body: &Value) -> Error {
    let code =
        body["__type"].as_str().and_then(|it| it.rsplit('#').next()).unwrap_or(status.as_str());
    let message = body["message"].as_str().or(body["Message"].as_str()).unwrap_or_default();
    let (kind, remedy) = match status {
        _ if code.contains("QueueDoesNotExist") || code.contains("NonExistentQueue") => {
            (ErrorKind::NotFound, "; check queue_url")
        }
        _ if status == StatusCode::FORBIDDEN || code.contains("AccessDenied") => {
            (ErrorKind::Denied, "; the credentials need sqs:ReceiveMessage and sqs:DeleteMessage")
        }
        _ => (ErrorKind::Unavailable, ""),
    };
    let cause = format!("{code:.100} {message:.300}");
    Error::new(kind, format!("{action} failed: {}{remedy}", cause.trim_end_matches([' ', '.'])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_region_is_taken_from_the_host() {
        for host in ["sqs.eu-west-1.amazonaws.com", "vpce-1-a.sqs.eu-west-1.vpce.amazonaws.com"] {
            assert_eq!(region_in(host).as_deref(), Some("eu-west-1"));
        }
        assert_eq!(region_in("127.0.0.1").or(region_in("sqs.example.com")), None);
    }
}
