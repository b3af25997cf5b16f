// SPDX-License-Identifier: Apache-2.0
//! Converts `[[notifications]]` tables into feeds.

use std::{collections::BTreeSet, fs::File, io::Read, path::Path};

use larder_core::{Clock, Error, Result};
use larder_notifications::FeedSource;
use larder_ufs::{SqsQueue, environment::Environment, mount::S3Config};

use crate::config::{Config, Notifications};

const TOKEN_LENGTH_MIN: usize = 16;
const TOKEN_LENGTH_MAX: usize = 1_024;

/// Returns the name and the source of each feed. No request is sent.
///
/// Fails with `Invalid`, for the first problem found.
pub(super) fn from_config(config: &Config, clock: &Clock) -> Result<Vec<(String, FeedSource)>> {
    let mut names = BTreeSet::new();
    let feed = |feed: &Notifications| {
        let source = match names.insert(feed.name.clone()) {
            true => source(feed, clock),
            false => Err(Error::invalid("two feeds have this name")),
        };
        let source =
            source.map_err(|error| error.context(format!("notifications {}", feed.name)))?;
        Ok((feed.name.clone(), source))
    };
    config.notifications.iter().map(feed).collect()
}

fn source(feed: &Notifications, clock: &Clock) -> Result<FeedSource> {
    let Notifications { token_file, queue_url, region, profile, credentials_file, .. } =
        feed.clone();
    let settings = S3Config { region, profile, credentials_file, ..S3Config::default() };
    match (token_file, queue_url) {
        (Some(file), None) if settings == S3Config::default() => {
            read_token(&file).map(FeedSource::Webhook)
        }
        (Some(_), None) => Err(Error::invalid(
            "region, profile and credentials_file apply only to a queue; remove them",
        )),
        (None, Some(url)) => {
            let queue =
                SqsQueue::new(&url, &settings, &Environment::from_process(), clock.clone())?;
            Ok(FeedSource::Queue(queue.into()))
        }
        _ => Err(Error::invalid("set either token_file for a webhook, or queue_url for SQS")),
    }
}

fn read_token(file: &Path) -> Result<String> {
    let mut text = String::new();
    File::open(file)
        .and_then(|it| it.take(2 * TOKEN_LENGTH_MAX as u64).read_to_string(&mut text))
        .map_err(|error| {
            Error::invalid(format!("can't read {}", file.display())).with_source(error)
        })?;
    let token = text.trim_start_matches('\u{feff}').trim();
    let is_plain = token.bytes().all(|byte| byte.is_ascii_graphic());
    if is_plain && (TOKEN_LENGTH_MIN..=TOKEN_LENGTH_MAX).contains(&token.len()) {
        return Ok(token.to_owned());
    }
    Err(Error::invalid(format!(
        "{} must hold one token of {TOKEN_LENGTH_MIN} to {TOKEN_LENGTH_MAX} ASCII characters \
         without spaces; create it with `openssl rand -hex 32`",
        file.display()
    )))
}
