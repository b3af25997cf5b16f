// SPDX-License-Identifier: Apache-2.0
//! Put Blob, blocks for long files, and Copy Blob.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use futures::{StreamExt, TryStreamExt};
use http::{Method, request::Parts};
use larder_core::{Attributes, Error, Random, Result, Status};
use md5::{Digest, Md5};

use super::store::{Azure, FOLDER, status};
use crate::{
    NewFile, Over,
    adapter::{
        Adapter, copy_through, listed,
        rest::{self, set},
    },
    http::{Outgoing, Source, headers},
};

/// Bytes of one request, unless the file would have more blocks than it may.
const BLOCK: u64 = 64 << 20;
const BLOCKS_MAX: u64 = 50_000;
/// Seconds that a copy within an account may take.
const COPY_MAX: u32 = 3_600;

impl Azure {
    fn head(
        &self,
        name: &str,
        query: &str,
        attributes: &Attributes,
        over: Over<'_>,
    ) -> Result<Parts> {
        let mut head = rest::head(Method::PUT, &(self.url(name) + query))?;
        for (name, value) in rest::typed(name, attributes).headers_mut() {
            value
                .iter()
                .try_for_each(|value| set(&mut head, &format!("x-ms-blob-{name}"), value))?;
        }
        // Their names are identifiers of C#.
        for (name, value) in &attributes.user {
            set(&mut head, &format!("x-ms-meta-{}", name.replace('-', "_")), value)?;
        }
        // The signer panics on others.
        if let Some((name, _)) = head.headers.iter().find(|(_, value)| value.to_str().is_err()) {
            return Err(Error::invalid(format!("Azure takes only ASCII in {name}; encode it")));
        }
        match over {
            Over::Anything => {}
            Over::Nothing => set(&mut head, "if-none-match", "*")?,
            Over::Version(version) => set(&mut head, "if-match", &version.to_etag())?,
        }
        Ok(head)
    }

    pub(super) async fn put(&self, name: &str, file: NewFile<'_>) -> Result<Status> {
        let (length, directory) = (file.length, self.directory(name).await?);
        let (head, body) = if length > BLOCK {
            self.put_blocks(name, file).await?
        } else {
            let mut head = self.head(directory.unwrap_or(name), "", file.attributes, file.over)?;
            set(&mut head, "x-ms-blob-type", "BlockBlob")?;
            if directory.is_some() {
                if let (Over::Anything, Ok(there)) = (file.over, self.stat(name).await) {
                    return Ok(there);
                }
                set(&mut head, FOLDER, "true")?;
                set(&mut head, "if-none-match", "*")?;
            }
            let source = Source::new(file.body, length);
            if length == 0 {
                source.ended().await?;
            }
            (head, source.take(length))
        };
        let told = self.ask(head, body, name).await?.into_parts().0.headers;
        let written = listed(
            length,
            rest::text(&told, "etag").unwrap_or_default(),
            headers::modified(&told).unwrap_or_default(),
        );
        Ok(self
            .stat(name)
            .await
            .ok()
            .filter(|now| now.version == written.version)
            .unwrap_or(written))
    }

    /// Answers the request that makes a file of them. Azure sums no such file by itself.
    async fn put_blocks(&self, name: &str, file: NewFile<'_>) -> Result<(Parts, Outgoing)> {
        let mut head = self.head(name, "&comp=blocklist", file.attributes, file.over)?;
        let sum = Arc::new(Mutex::new(Md5::new()));
        let summed = Arc::clone(&sum);
        let body = file
            .body
            .inspect_ok(move |it| summed.lock().unwrap_or_else(PoisonError::into_inner).update(it));
        let (source, size) =
            (Source::new(body.boxed(), file.length), BLOCK.max(file.length.div_ceil(BLOCKS_MAX)));
        let (upload, mut list) = (Random::new().next(), String::new());
        for number in 0..file.length.div_ceil(size) {
            let id = BASE64_STANDARD.encode(format!("{upload:016x}{number:08x}"));
            let head = rest::head(
                Method::PUT,
                &format!("{}&comp=block&blockid={}", self.url(name), rest::word(&id)),
            )?;
            self.ask(head, source.take(size.min(file.length - number * size)), name).await?;
            list += &format!("<Uncommitted>{id}</Uncommitted>");
        }
        let sum = sum.lock().unwrap_or_else(PoisonError::into_inner).clone().finalize();
        set(&mut head, "x-ms-blob-content-md5", &BASE64_STANDARD.encode(sum))?;
        Ok((head, Outgoing::whole(format!("<?xml version=\"1.0\"?><BlockList>{list}</BlockList>"))))
    }

    pub(super) async fn copy_blob(
        &self,
        from: &str,
        to: &str,
        attributes: Option<&Attributes>,
        over: Over<'_>,
    ) -> Result<Status> {
        let source = self.stat(from).await?;
        let own = source.attributes.unwrap_or_default();
        let wanted = attributes.unwrap_or(&own);
        let content_type = wanted.content_type.clone().or(own.content_type.clone());
        // Its copy keeps the headers, and the metadata unless it gets some.
        let is_alike = Attributes { content_type, ..wanted.clone() }.headers_mut()
            == own.clone().headers_mut()
            && (own.user.is_empty() || !wanted.user.is_empty());
        if !is_alike || from.ends_with('/') {
            return copy_through(self, from, to, attributes, over).await;
        }
        let mut head =
            self.head(to, if from == to { "&comp=metadata" } else { "" }, wanted, over)?;
        if from != to {
            let signed = self.identity.sign(rest::head(Method::GET, &self.url(from))?).await?;
            set(&mut head, "x-ms-copy-source", &signed.uri.to_string())?;
        }
        self.ask(head, Outgoing::none(), to).await?;
        for _ in 0..COPY_MAX {
            let told = self.look(to).await?;
            match rest::text(&told, "x-ms-copy-status") {
                Some("pending") => self.rest.0.clock().sleep(Duration::from_secs(1)).await,
                None | Some("success") => return status(&told),
                Some(_) => break,
            }
        }
        Err(Error::unavailable(format!("the store did not finish the copy to {to}")))
    }
}
