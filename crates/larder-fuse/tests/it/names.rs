// SPDX-License-Identifier: Apache-2.0
//! Tests of unusual names, extended attributes and seeking in directories.

use std::{
    fs,
    io::{ErrorKind, Read},
    process::Command,
};

use larder_core::Freshness;
use rustix::{
    fs::{Dir, Mode, OFlags, getxattr, getxattr_query, listxattr, listxattr_query, open},
    io::Errno,
};

use crate::support::{TestMount, can_mount, can_prune};

#[test]
fn odd_names_are_as_documented() {
    if !can_mount() {
        return;
    }
    let mounted = TestMount::new(Freshness::Always);
    let longest = "n".repeat(255);
    let odd = ["a b", "a+b %25 ü?#", "line\nbreak", "'\"\\", "…", longest.as_str(), "-rf", "~"];
    for name in odd {
        mounted.store.put(name, name.to_owned());
    }
    let omitted = ["double//slash", "/lead", "./dot", "d/../dots", "marker/"];
    for key in omitted {
        mounted.store.put(key, "unreachable or a marker");
    }
    mounted.store.put(&"n".repeat(256), "too long");
    mounted.store.put("both", "the file");
    mounted.store.put("both/below", "the one below");
    for name in odd {
        assert_eq!(mounted.read(name).unwrap(), name.as_bytes());
    }
    let mut names = mounted.names("");
    names.sort();
    let mut expected: Vec<&str> = odd.to_vec();
    expected.extend(["both", "d", "double", "marker"]);
    expected.sort_unstable();
    assert_eq!(names, expected);
    assert_eq!(mounted.names("double"), [""; 0]);
    assert_eq!(mounted.names("marker"), [""; 0]);
    assert_eq!(mounted.read("both").unwrap_err().kind(), ErrorKind::IsADirectory);
    assert_eq!(mounted.read("both/below").unwrap(), b"the one below");
    let error = mounted.read(&"n".repeat(256)).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(Errno::NAMETOOLONG.raw_os_error()));
    let deep = [longest.as_str(); 5].join("/");
    assert!(mounted.read(&deep).is_err(), "the key exceeds the length limit");
}

#[test]
fn xattrs_expose_cache_state() {
    if !can_mount() {
        return;
    }
    let mounted = TestMount::new(Freshness::default());
    mounted.store.put("d/a", "hello");
    let get = |name: &str, xattr: &str| {
        let mut buffer = [0; 256];
        let count = getxattr(mounted.path(name), xattr, &mut buffer)?;
        Ok::<_, Errno>(String::from_utf8(buffer[..count].to_vec()).unwrap())
    };
    assert_eq!(get("d/a", "user.larder.uri").unwrap(), "mem://d/a");
    assert_eq!(get("d/a", "user.larder.version").unwrap(), "1");
    assert_eq!(get("d/a", "user.larder.resident_pages").unwrap(), "1");
    assert_eq!(get("d/a", "user.larder.total_pages").unwrap(), "2");
    assert_eq!(get("d/a", "user.larder.age_ms").unwrap(), "7");
    assert_eq!(get("d", "user.larder.uri").unwrap(), "mem://d/");
    assert_eq!(get("d", "user.larder.version"), Err(Errno::NODATA));
    assert_eq!(get("d/a", "user.other"), Err(Errno::NODATA));
    // `ls -l` queries these two attributes. After `EOPNOTSUPP`, it stops querying them for other
    // files.
    assert_eq!(get("d/a", "system.posix_acl_access"), Err(Errno::OPNOTSUPP));
    assert_eq!(get("d/a", "security.selinux"), Err(Errno::OPNOTSUPP));
    let path = mounted.path("d/a");
    assert_eq!(getxattr_query(&path, "user.larder.uri").unwrap(), 9);
    assert_eq!(getxattr(&path, "user.larder.uri", &mut [0; 8]), Err(Errno::RANGE));
    // Nothing is listed, because `cp -a` would copy it.
    assert_eq!(listxattr_query(&path).unwrap(), 0);
    assert_eq!(listxattr(&path, &mut [0; 3]).unwrap(), 0);
    assert_eq!(listxattr_query(mounted.directory.path()).unwrap(), 0);
}

#[test]
fn directories_support_rewind_and_seek() {
    if !can_mount() {
        return;
    }
    let mounted = TestMount::new(Freshness::default());
    for at in 0..2_500 {
        mounted.store.put(&format!("d/{at:04}"), "x");
    }
    let directory =
        open(mounted.path("d"), OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty()).unwrap();
    let mut directory = Dir::new(directory).unwrap();
    let name = |entry: Option<rustix::io::Result<rustix::fs::DirEntry>>| {
        let entry = entry.unwrap().unwrap();
        (entry.file_name().to_str().unwrap().to_owned(), entry.offset())
    };
    let all: Vec<_> = std::iter::from_fn(|| Some(directory.read()?.unwrap())).collect();
    assert_eq!(all.len(), 2_502);
    let back = all[500].offset();
    let expected = all[501].file_name().to_owned();
    directory.seek(back).unwrap();
    assert_eq!(name(directory.read()).0.as_bytes(), expected.as_bytes());
    directory.rewind();
    let again: Vec<_> = std::iter::from_fn(|| Some(directory.read()?.unwrap())).collect();
    assert_eq!(again.len(), 2_502);
    mounted.store.put("d/9999", "x");
    directory.rewind();
    let fresh: Vec<_> = std::iter::from_fn(|| Some(directory.read()?.unwrap())).collect();
    assert_eq!(fresh.len(), 2_503, "rewinding refreshes the listing");
}

#[test]
fn mmap_and_in_kernel_copy_work() {
    if !can_mount() {
        return;
    }
    let mounted = TestMount::new(Freshness::default());
    let content: Vec<u8> = (0..3_000_000_u32).map(|at| (at / 9) as u8).collect();
    mounted.store.put("big", content.clone());
    let outside = tempfile::tempdir().unwrap();
    let copy = outside.path().join("copy");
    fs::copy(mounted.path("big"), &copy).unwrap();
    assert!(fs::read(&copy).unwrap() == content);
    let script = "import mmap,sys; f=open(sys.argv[1],'rb'); \
        m=mmap.mmap(f.fileno(),0,prot=mmap.PROT_READ); \
        sys.stdout.buffer.write(m[2000000:2000100])";
    let output = Command::new("python3").args(["-c", script]).arg(mounted.path("big")).output();
    match output {
        Ok(output) => assert_eq!(output.stdout, content[2_000_000..2_000_100]),
        Err(_) => eprintln!("SKIPPED: python3 is needed to map a file"),
    }
}

/// Inodes cost memory in this process, but the kernel forgets them only under its own memory
/// pressure.
#[test]
fn inodes_over_the_limit_are_pruned() {
    const FILES: u64 = 4_000;
    if !can_mount() || !can_prune() {
        return;
    }
    let mounted = TestMount::with_budget(1 << 20);
    let name = |file: u64| format!("d/{file}");
    (0..FILES).for_each(|file| mounted.store.put(&name(file), "x"));
    let walk = || {
        let before = mounted.count("lookup", "ok");
        (0..FILES)
            .for_each(|file| assert_eq!(fs::metadata(mounted.path(&name(file))).unwrap().len(), 1));
        mounted.count("lookup", "ok") - before
    };
    let mut used = fs::File::open(mounted.path(&name(0))).unwrap();
    assert!(walk() >= FILES - 1);
    let again = walk();
    assert!(again > FILES / 4, "{again} of {FILES} were looked up again");
    let mut content = String::new();
    used.read_to_string(&mut content).unwrap();
    assert_eq!(content, "x", "open files are not pruned");
}
