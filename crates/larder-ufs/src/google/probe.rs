// SPDX-License-Identifier: Apache-2.0
//! Finds out whether a mount can use composite uploads, before any data is sent.
//!
//! The mount's credentials must list, create, read and delete temporary objects, and the bucket
//! must neither retain them nor give them a cold class. Few roles may read a bucket's settings, so
//! the probe tries an empty object. If the bucket retains the empty object, later probes see it and
//! stop.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use larder_core::{Attributes, Error, ErrorKind, Result, optional};
use tokio::sync::Mutex;

use super::{
    attributes::COLD_CLASSES,
    store::{Google, GoogleObject},
    temporary::{TemporaryObjects, folder},
};
use crate::{NewFile, WritePrecondition, adapter::Adapter};

/// How long a verdict is used, since permissions and bucket settings can change.
const VERDICT_LIFETIME: Duration = Duration::from_secs(600);

/// The latest verdict. Its lock is held during a probe, so that concurrent uploads share one.
#[derive(Default)]
pub(super) struct CompositeSupport(Mutex<Option<Verdict>>);

struct Verdict {
    is_supported: bool,
    expires: Duration,
}

impl CompositeSupport {
    /// Returns whether composite uploads work. The caller holds a request permit.
    pub(super) async fn check(&self, google: &Arc<Google>) -> Result<bool> {
        let clock = &google.uploader.resources.clock;
        let mut latest = self.0.lock().await;
        if let Some(verdict) = latest.as_ref().filter(|it| clock.elapsed() < it.expires) {
            return Ok(verdict.is_supported);
        }
        let is_supported = match Box::pin(probe(google)).await {
            Ok(()) => true,
            Err(error) if is_refusal(&error) => {
                let bucket = &google.bucket;
                tracing::warn!(bucket, %error, "uploading each large file on one connection");
                false
            }
            Err(error) => return Err(error),
        };
        *latest = Some(Verdict { is_supported, expires: clock.elapsed() + VERDICT_LIFETIME });
        Ok(is_supported)
    }
}

async fn probe(google: &Arc<Google>) -> Result<()> {
    let uploader = &google.uploader;
    let folder = folder(&uploader.prefix);
    let flow = uploader.flow(&folder);
    // Create nothing before it is known that it can be found and deleted.
    let existing = uploader.step(&flow, "list", || google.list_generations(&folder)).await?;
    existing.iter().try_for_each(check_not_retained)?;
    let absent = format!("{folder}probe");
    optional(uploader.step(&flow, "delete", || google.delete(&absent, None)).await)?;

    let temporary = TemporaryObjects::begin(google, &absent).await?;
    let attributes = Attributes::default();
    let insert = || async {
        let empty = NewFile::new(0, stream::empty().boxed(), &attributes);
        temporary.create(google.insert(&temporary.new_name(), empty)).await
    };
    let object = uploader.step(&flow, "write", insert).await?;
    check_not_retained(&object)?;
    if object.storage_class.is_some_and(|class| COLD_CLASSES.contains(&&*class)) {
        return Err(Error::unsupported("the bucket's storage class charges for early deletion"));
    }
    let name = temporary.new_name();
    let sources = [object.name];
    let compose = || google.compose(&name, &sources, &attributes, WritePrecondition::None);
    temporary.create(uploader.step(&flow, "write", compose)).await.map(drop)
}

fn check_not_retained(object: &GoogleObject) -> Result<()> {
    match object.is_retained() {
        true => Err(Error::unsupported("the bucket has a retention policy or a default hold")),
        false => Ok(()),
    }
}

fn is_refusal(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Denied | ErrorKind::Invalid | ErrorKind::NotFound | ErrorKind::Unsupported
    )
}
