// SPDX-License-Identifier: Apache-2.0
//! Files of a web server. The version is a strong entity tag, else date and length. A server lists
//! nothing, so names come from a file, and each that is listed costs a HEAD.

use std::{collections::BTreeSet, path::Path};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, Method};
use larder_core::{Error, ErrorKind, Result, Status, UnixMillis};
use percent_encoding::percent_decode_str;

use crate::{
    Condition, ListRequest, ReadOutcome,
    adapter::{
        Adapter, Level, Levels, Page, Walker, listed,
        rest::{self, Rest},
    },
    http::{Asked, headers},
};

const AT_ONCE: usize = 16;
/// How a version begins that is no entity tag.
const DATED: &str = "dated.";

pub(crate) struct Site {
    rest: Rest,
    url: String,
    names: Option<BTreeSet<String>>,
    walker: Walker,
}

impl Site {
    pub(crate) fn new(rest: Rest, url: String, names: Option<&Path>) -> Result<Self> {
        let name = |line: &str| {
            // An address is encoded, a name is not.
            let below = line.strip_prefix(&url).filter(|it| it.starts_with('/'));
            let name = below.map_or(line.into(), |it| percent_decode_str(it).decode_utf8_lossy());
            name.trim_start_matches("./").trim_start_matches('/').to_owned()
        };
        let names = names.map(rest::read).transpose()?.map(|text| {
            text.split(['\r', '\n'])
                .map(name)
                .filter(|it| !it.is_empty() && !it.ends_with('/'))
                .collect()
        });
        Ok(Self { rest, url, names, walker: Walker::default() })
    }

    fn url(&self, name: &str) -> String {
        format!("{}/{}", self.url, rest::path(name))
    }
}

fn status(told: &HeaderMap) -> Result<Status> {
    let (length, modified) = (rest::length(told)?, headers::modified(told));
    let strong = rest::text(told, "etag")
        .filter(|tag| !tag.starts_with("W/") && tag.len() > 2)
        .map(str::to_owned);
    let version = strong.or(modified.map(|date| format!("{DATED}{}.{length}", date.0)));
    let version = version.ok_or_else(|| {
        Error::unsupported("the server tells neither ETag nor date, so its file can't be cached")
    })?;
    Ok(Status {
        attributes: Some(rest::attributes(told, "x-amz-meta-").into()),
        ..listed(length, &version, modified.unwrap_or_default())
    })
}

impl Levels for BTreeSet<String> {
    async fn level(&self, directory: &str) -> Result<Level> {
        let below = self
            .range(directory.to_owned()..)
            .map_while(|it| it.strip_prefix(directory)?.split_inclusive('/').next());
        Ok(below
            .collect::<BTreeSet<_>>()
            .into_iter()
            .map(|it| ([directory, it].concat(), listed(0, "0", UnixMillis(0))))
            .collect())
    }
}

#[async_trait]
impl Adapter for Site {
    async fn stat(&self, name: &str) -> Result<Status> {
        let url = self.url(name);
        status(
            self.rest
                .good(self.rest.follow(rest::head(Method::HEAD, &url)?).await?, &url)
                .await?
                .headers(),
        )
    }

    async fn read(&self, name: &str, asked: Asked<'_>) -> Result<ReadOutcome> {
        let mut head = rest::get(&self.url(name), &asked)?;
        if let Condition::NoneMatch(version) = asked.condition {
            if !version.as_str().starts_with(DATED) {
                rest::set(&mut head, "if-none-match", &version.to_etag())?;
            } else if let Some(same) = asked.judge(&self.stat(name).await?)? {
                return Ok(same);
            }
        }
        self.rest.outcome(self.rest.follow(head).await?, asked, status, self.stat(name)).await
    }

    async fn list(&self, request: &ListRequest) -> Result<Page> {
        let names = self.names.as_ref().ok_or_else(|| {
            Error::unsupported("a web server lists nothing; give the mount a names_file")
        })?;
        let Page { items, next } = self.walker.page(names, request).await?;
        let items = stream::iter(items).map(|(name, file)| async move {
            if file.is_none() {
                return Ok((name, None));
            }
            match self.stat(&name).await {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    Err(Error::invalid(format!("{error}; remove it from names_file")))
                }
                status => Ok((name, Some(Status { attributes: None, ..status? }))),
            }
        });
        Ok(Page { items: items.buffered(AT_ONCE).try_collect().await?, next })
    }
}
