// SPDX-License-Identifier: Apache-2.0
//! What is wrong with a job from the beginning, so that it is refused at once.

use larder_client::{Caller, Filesystem, MountRecord, message::ListStart};
use larder_core::{Clock, Error, Path, Result, StoreKind, UnixMillis};
use larder_protocol::wire::job::{Compare, Copy, Sameness, Work};

use crate::{
    filter::Filter,
    local::real,
    pace::Pace,
    place::{FILE, Place, is_local},
    room::Room,
    start::Wish,
    window::Window,
};

/// Options that are wrong by themselves, or for the work.
pub(crate) fn check_choice(Wish { work, choice, files, .. }: &Wish) -> Result<()> {
    Filter::new(choice, UnixMillis(0))?;
    Pace::of(choice, &Clock::system())?;
    choice.window.as_deref().map(str::parse::<Window>).transpose()?;
    let guesses = matches!(choice.same_by, Some(Sameness::Name | Sameness::Length));
    let sentence = match work {
        Work::Copy(Copy { moves: true, .. }) if guesses => {
            "a move removes only what surely has a copy; leave out --size-only and --no-overwrite"
        }
        Work::Copy(Copy { removes_extra: Some(_), .. }) if files.is_some() => {
            "--delete compares whole directories; leave it out where files are named"
        }
        Work::Copy(_) => return Ok(()),
        _ if choice.same_by.is_some() || choice.with_tags || choice.with_storage_class => {
            "--checksum, --size-only, --no-overwrite and --metadata are for copies; leave them out"
        }
        _ => return Ok(()),
    };
    Err(Error::invalid(sentence))
}

/// Where a directory truly lies: the endpoint, if it has one, and the beginning of its URIs.
async fn place(name: &str, room: &Room) -> Result<(Option<String>, String)> {
    // A file is a place like the directory of its name.
    let name = format!("{}/", name.strip_suffix('/').unwrap_or(name));
    let name = match room.shown_at(&name).await {
        Some(shown) if shown == "/" => {
            let sentence = format!("{name} is Larder's mount point; name one mount as /MOUNT");
            return Err(Error::invalid(sentence));
        }
        shown => shown.unwrap_or(name),
    };
    let (endpoint, uri) = if is_local(&name) {
        (None, name)
    } else {
        let path: Path = name.parse()?;
        let record = room.filesystem.mount(&path.mount)?;
        let apart = (record.kind == StoreKind::Snapshot).then(|| record.name.to_string());
        let endpoint = apart.or_else(|| record.endpoint.clone());
        (endpoint, MountRecord { endpoint: None, ..record }.file_uri(&path.key))
    };
    let Some(directory) = uri.strip_prefix(FILE) else { return Ok((endpoint, uri)) };
    let directory = real(directory.as_ref()).await;
    Ok((endpoint, format!("{FILE}{}/", directory.to_string_lossy().trim_end_matches('/'))))
}

/// Mounts the snapshot that the work reads, which nobody may have named at this node yet.
pub(crate) async fn discover(work: &Work, filesystem: &Filesystem) -> Result<()> {
    let places = match work {
        Work::Load { path } | Work::Remove { path } => vec![path],
        Work::Scan { path } | Work::Check { path } => vec![path],
        Work::Copy(Copy { from, to, .. }) | Work::Verify(Compare { from, to, .. }) => {
            vec![from, to]
        }
        Work::Leave => Vec::new(),
    };
    for place in places {
        if !is_local(place) {
            filesystem.discover(place.parse::<Path>()?.mount.as_str()).await?;
        }
    }
    Ok(())
}

pub(crate) async fn check(work: &Work, room: &Room, caller: &Caller) -> Result<()> {
    let (filesystem, seams) = (&room.filesystem, &room.seams);
    let writable = |place: &str| match is_local(place) {
        true => Ok(()),
        false => filesystem.check_writable(&place.parse::<Path>()?.mount),
    };
    match work {
        Work::Load { path } => {
            let path: Path = path.parse()?;
            filesystem.mount(&path.mount).map(drop)
        }
        Work::Scan { .. } | Work::Check { .. } | Work::Verify(_) => Ok(()),
        Work::Remove { path } => writable(path),
        Work::Leave => filesystem.leave(false).await.map(drop),
        Work::Copy(Copy { from, to, moves, removes_extra, .. }) => {
            let (source, target) = (place(from, room).await?, place(to, room).await?);
            let is_one_store = source.0 == target.0;
            if is_one_store && target.1.starts_with(&source.1) {
                let sentence = format!("{to} lies at or in {from}; name another place");
                return Err(Error::invalid(sentence));
            }
            if is_one_store && removes_extra.is_some() && source.1.starts_with(&target.1) {
                let sentence = format!("{from} lies in {to}, where it would be removed");
                return Err(Error::invalid(sentence));
            }
            writable(to)?;
            if *moves {
                writable(from)?;
            }
            if let Some(rest) = source.1.strip_prefix(&target.1).filter(|_| is_one_store) {
                let inner = format!("{from}{rest}");
                let place = Place::open(&inner, filesystem, caller, seams)?;
                if !place.list(&ListStart::Beginning).await?.entries.is_empty() {
                    return Err(Error::invalid(format!(
                        "files of {inner} would come to lie in {from}; move them first"
                    )));
                }
            }
            Ok(())
        }
    }
}
