// SPDX-License-Identifier: Apache-2.0
//! Whether a file has the right bytes: those of another file, or those that its store tells a
//! checksum of. Dates, and what was copied before, say nothing here.

use futures::TryStreamExt;
use larder_core::{Error, Result};
use xxhash_rust::xxh3::Xxh3;

use crate::{
    place::{Entry, Place},
    step::{Errand, What},
    sums::{self, Summer},
};

/// Up to here reading a file costs no more than asking for its checksums.
const READ_AT_ONCE_MAX: u64 = 1 << 20;

/// # Errors
/// `Corrupt`, with a sentence, where they differ; else why one can't be read.
pub(crate) async fn compare(
    errand: &Errand,
    file: &Entry,
    to: &Place,
    copy: Option<&Entry>,
) -> Result<()> {
    let at = to.name("");
    let Some(copy) = copy else { return Err(Error::corrupt(format!("it is missing in {at}"))) };
    let (length, other) = (file.status.length, copy.status.length);
    if length != other {
        return Err(Error::corrupt(format!("it has {length} bytes, and {other} in {at}")));
    }
    let reads = matches!(errand.what, What::Verify { reads: true, .. });
    if !reads && sums::have_one_tag(&file.status, &copy.status) {
        return Ok(());
    }
    if !reads && length > READ_AT_ONCE_MAX {
        let (one, other) = tokio::try_join!(errand.from.described(file), to.described(copy))?;
        if sums::agree(&one, &other) == Some(true) {
            return Ok(());
        }
    }
    match same_bytes(errand, file, to, copy).await? {
        true => Ok(()),
        false => Err(Error::corrupt(format!("it is another file in {at}"))),
    }
}

/// Reads both. Each is summed up by itself: two reads that waited for each other could take all
/// places at their store and none would end.
pub(crate) async fn same_bytes(
    errand: &Errand,
    file: &Entry,
    to: &Place,
    copy: &Entry,
) -> Result<bool> {
    let _turn = errand.turn().await;
    let (one, other) = tokio::try_join!(hash(errand, &errand.from, file), hash(errand, to, copy))?;
    Ok(one == other)
}

async fn hash(errand: &Errand, place: &Place, file: &Entry) -> Result<u128> {
    let (mut body, mut hash) = (errand.paced(place.read(file).await?).body, Box::new(Xxh3::new()));
    while let Some(bytes) = body.try_next().await? {
        hash.update(&bytes);
    }
    Ok(hash.digest128())
}

/// Reads a file to its end; answers whether its store tells a checksum.
///
/// # Errors
/// `Corrupt` where that is not the checksum of the bytes.
pub(crate) async fn scan(errand: &Errand, file: &Entry) -> Result<bool> {
    let _turn = errand.turn().await;
    let mut file = errand.paced(errand.from.read(file).await?);
    let mut summer = Summer::of(&file.status);
    while let Some(bytes) = file.body.try_next().await? {
        summer.iter_mut().for_each(|summer| summer.add(&bytes));
    }
    let Some(summer) = summer else { return Ok(false) };
    let sentence = format!("its bytes do not have the {} that its store tells", summer.kind);
    if summer.ends_as_told() { Ok(true) } else { Err(Error::corrupt(sentence)) }
}
