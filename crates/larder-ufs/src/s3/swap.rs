// SPDX-License-Identifier: Apache-2.0
//! A PUT that is sent only with its precondition. Other writes fall back to a check by HEAD.

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{
    HeaderName,
    header::{IF_MATCH, IF_NONE_MATCH},
};
use larder_core::{Attributes, Error, ErrorKind, Key, Result, Version};

use crate::{
    WritePrecondition,
    http::{UploadSource, headers::value},
};

use super::{
    checksums::UploadPayload, conditional::rejects_header, store::S3Store, write::UploadTarget,
};

impl S3Store {
    pub(crate) async fn swap(
        &self,
        key: &Key,
        content: Bytes,
        expected: Option<&Version>,
    ) -> Result<()> {
        let name = &self.client.endpoint.name_to_write(key)?;
        let what = &self.client.endpoint.uri(key);
        let target =
            &UploadTarget { name, what, query: &[], precondition: WritePrecondition::None };
        let length = content.len() as u64;
        let body = self
            .try_buffer(&UploadSource::new(stream::iter([Ok(content)]).boxed(), length), length)
            .await?;
        let body = &body.ok_or_else(|| Error::exhausted("no memory is free for the request"))?;
        let put = |header: HeaderName, condition: String| async move {
            let mut headers = self.attribute_headers(&Attributes::default()).await?;
            headers.insert(&header, value(&condition)?);
            match self
                .with_permit(self.put_bytes(target, headers, UploadPayload::Buffered(body)))
                .await
            {
                Err(error) if rejects_header(&error, &header) => {
                    Err(Error::unsupported(error.message()))
                }
                put => put.map(drop),
            }
        };
        let Some(version) = expected else { return put(IF_NONE_MATCH, "*".into()).await };
        match put(IF_MATCH, version.to_etag()).await {
            // Ceph 16 compares the quotes too.
            Err(error) if error.kind() == ErrorKind::Stale => {
                put(IF_MATCH, version.to_string()).await
            }
            put => put,
        }
    }
}
