// SPDX-License-Identifier: Apache-2.0
//! Imports of whole files: text in, configuration and report out.

use std::io;

use larder_core::{Error, ErrorKind, Result};
use toml::{Table, Value, toml};

use crate::{Import, Input, import};

const ROOT: &str = "alluxio.master.mount.table.root.ufs=s3://lake\n";
const OPTION: &str = "alluxio.master.mount.table.root.option";
const TIER: &str = "alluxio.worker.tieredstore";
const SYNC: &str = "alluxio.user.file.metadata.sync.interval";

fn input(name: &str, bytes: impl AsRef<[u8]>) -> Result<Input> {
    Input::read(name.to_owned(), Ok(bytes.as_ref()))
}

/// Stands for Larder's validation, and rejects one endpoint.
fn validate(text: &str) -> Result<()> {
    text.parse::<Table>().expect("the importer writes valid TOML");
    if text.contains("rejected.test") { Err(Error::invalid("bad endpoint")) } else { Ok(()) }
}

fn run(site: impl AsRef<[u8]>, table: Option<&str>) -> Result<Import> {
    let table = table.map(|it| input("table", it)).transpose()?;
    import(&[input("site", site)?], table.as_ref(), validate)
}

/// Returns a line of `alluxio fs mount`.
fn entry(ufs: &str, point: &str, options: &str) -> String {
    let kind = if ufs.starts_with('/') { "local" } else { "s3" };
    format!(
        "{ufs:<30}  on  {point:<10}  ({kind}, capacity=-1B, used=-1B(0%), not read-only, not \
         shared, properties={{{options}}})\n"
    )
}

impl Import {
    fn file(&self, name: &str) -> &str {
        &self.files.iter().find(|it| it.name == name).expect("the file exists").content
    }

    fn tables(&self, list: &str) -> Vec<Table> {
        let mut config: Table = self.file("larder.toml").parse().unwrap();
        config.remove(list).map_or_else(Vec::new, |it| it.try_into().unwrap())
    }

    fn mount_values(&self, setting: &str) -> Vec<String> {
        let text = |it: &Table| it.get(setting).and_then(Value::as_str).unwrap_or("-").to_owned();
        self.tables("mount").iter().map(text).collect()
    }

    fn warns(&self, text: &str) -> bool {
        self.report.warnings.iter().any(|it| it.contains(text))
    }
}

#[test]
fn properties_have_the_syntax_of_java() {
    let key = "alluxio.master.mount.table.root.ufs";
    for (site, uri) in [
        (format!("  {key} : s3://lake/a  "), "s3://lake/a"),
        (format!("{key}\ts3://lake/a"), "s3://lake/a"),
        (format!("{key}=s3\\://lake/\\\n    a\\\n\tb"), "s3://lake/ab"),
        (format!("# comment \\\n{key}=s3://lake/a\n!{key}=s3://other"), "s3://lake/a"),
        (format!("{key}=s3://lake/caf\\u00e9\\ud83e\\uddc0"), "s3://lake/café🧀"),
        (format!("x=ends with \\\\\r{key}=s3://lake/a\r\n"), "s3://lake/a"),
        (format!("{key}=s3://first\nalluxio.underfs.address=s3://last"), "s3://last"),
        (format!("{key}=s3://${{b${{n}}}}/a\nn=1\nb1=lake"), "s3://lake/a"),
    ] {
        assert_eq!(run(&site, None).unwrap().mount_values("uri"), [uri], "{site}");
    }
}

#[test]
fn files_are_read_in_the_encodings_of_editors() {
    let text = "alluxio.master.mount.table.root.ufs=s3://lake/é\r\n";
    let marked = format!("\u{feff}{text}");
    for bytes in [
        marked.clone().into_bytes(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ] {
        assert_eq!(run(&bytes, None).unwrap().mount_values("uri"), ["s3://lake/é"], "{bytes:?}");
    }
}

#[test]
fn later_files_take_precedence_and_the_report_says_so() {
    let worker = "\nalluxio.underfs.address=s3://pond\nalluxio.zookeeper.enabled=true";
    let files = [input("master", ROOT).unwrap(), input("worker", worker).unwrap()];
    let imported = import(&files, None, validate).unwrap();
    assert_eq!(imported.mount_values("uri"), ["s3://pond"]);
    let skipped = imported.report.not_imported.iter();
    assert_eq!(
        skipped.map(|it| format!("{} {}", it.location, it.reason)).collect::<Vec<_>>(),
        ["master:1 worker:2 overrides it", "worker:3 Larder has no master and no journal"]
    );
}

#[test]
fn the_sync_interval_becomes_the_freshness() {
    for (interval, freshness) in
        [("90sec", "90s"), ("120min", "2h"), ("1500", "1500ms"), ("0", "always"), ("-1", "-")]
    {
        let imported = run(format!("{ROOT}{SYNC}={interval}"), None).unwrap();
        assert_eq!(imported.mount_values("freshness"), [freshness]);
    }
}

#[test]
fn tiers_and_page_stores_become_cache_directories_in_binary_units() {
    let tiers = format!(
        "{TIER}.levels=2\n{TIER}.level0.dirs.path=/a, /b/,/c\n{TIER}.level0.dirs.quota=1.5GB,100g\n\
         {TIER}.level1.dirs.path=/c,/off\n{TIER}.level1.dirs.quota=924GB,0\n\
         {TIER}.level2.dirs.path=/unused"
    );
    for (site, expected) in [
        (tiers.as_str(), "/a/larder 1536MiB, /b/larder 100GiB, /c/larder 1TiB"),
        ("alluxio.worker.page.store.dirs=/pages", "/pages/larder 512MiB"),
        ("alluxio.worker.memory.size=1000", "/mnt/ramdisk/larder 1000B"),
        ("", ""),
    ] {
        let imported = run(format!("{ROOT}{site}"), None).unwrap();
        let show = |it: &Table| format!("{} {}", it["path"], it["size"]).replace('"', "");
        let caches: Vec<_> = imported.tables("cache").iter().map(show).collect();
        assert_eq!(caches.join(", "), expected);
        assert_eq!(imported.warns("no cache directory"), expected.is_empty());
        assert_eq!(imported.warns("looks like the ramfs"), expected.contains("ramdisk"));
    }
}

#[test]
fn a_pasted_mount_table_keeps_its_paths_and_flags() {
    let table = [
        "$ alluxio fs mount\n".to_owned(),
        format!("\x1b[32m{}", entry("s3a://logs/2024", "/data/Logs", ""))
            .replace("not read-only", "read-only"),
        entry("s3://more", "/data-logs/", ""),
        entry("/srv/on (old)", "/x", ""),
    ];
    let imported = run(ROOT, Some(&table.concat())).unwrap();
    assert_eq!(imported.mount_values("name"), ["/", "data-logs", "/data/Logs", "x"]);
    assert_eq!(
        imported.mount_values("uri"),
        ["s3://lake", "s3://more", "s3://logs/2024", "file:///srv/on (old)"]
    );
    let writable = imported.tables("mount").into_iter().map(|it| it.contains_key("writable"));
    assert_eq!(writable.collect::<Vec<_>>(), [true, true, false, true]);
    let mapped = "fs.larder.mount.larder-root</name>\n    <value>alluxio:///</value>";
    assert!(imported.file("larder-site.xml").contains(mapped));
}

#[test]
fn each_kind_of_store_gets_its_settings() {
    let amazon = "alluxio.underfs.s3.endpoint=s3.eu-west-1.amazonaws.com";
    let minio = "alluxio.underfs.s3.endpoint=minio:9000/, alluxio.underfs.s3.endpoint.region=r1, \
                 alluxio.underfs.s3.disable.dns.buckets=TRUE";
    let stores = [
        ("s3n://abc", amazon),
        ("s3://abc", minio),
        ("cos://abc/p", "fs.cos.region=ap-1, fs.cos.app.id=7"),
        ("wasbs://box@acme.blob.core.windows.net/p", ""),
        ("hdfs://namenode:8020/warehouse", ""),
    ];
    let table = (0..).zip(stores).map(|(at, it)| entry(it.0, &format!("/store{at}"), it.1));
    let imported = run("", Some(&table.collect::<String>())).unwrap();
    assert_eq!(
        imported.mount_values("uri")[..3],
        ["s3://abc", "s3://abc", "s3://abc-7/p"].map(str::to_owned)
    );
    assert!(imported.mount_values("uri")[3].starts_with("abfss://box@acme."));
    assert_eq!(
        imported.mount_values("endpoint").join(" "),
        "https://s3.eu-west-1.amazonaws.com http://minio:9000 https://cos.ap-1.myqcloud.com - \
         http://namenode:9870"
    );
    assert_eq!(imported.mount_values("region"), ["eu-west-1", "r1", "ap-1", "-", "-"]);
    assert_eq!(imported.mount_values("addressing"), ["-", "path", "virtual", "-", "-"]);
    assert!(imported.warns("mount /store4: set HADOOP_CONF_DIR"));
}

#[test]
fn secrets_go_only_to_private_files() {
    let site = format!(
        "{ROOT}{OPTION}.aws.accessKeyId=root\n{OPTION}.aws.secretKey=root/SECRET=\n\
         s3a.accessKeyId=site\ns3a.secretKey=site-SECRET\nfs.swift.password=SECRET\nstraySECRET=="
    );
    let masked = "s3a.accessKeyId=******, s3a.secretKey=******";
    let table = entry("s3://lake", "/", masked)
        + &entry("s3://logs", "/masked", masked)
        + &entry("s3://user:SECRET@abc", "/password", "");
    let imported = run(site, Some(&table)).unwrap();
    // A masked key may be another identity than the site's.
    assert_eq!(
        imported.file("larder-credentials"),
        "[root]\naws_access_key_id = root\naws_secret_access_key = root/SECRET=\n\n\
         [masked]\naws_access_key_id = REPLACE_ME\naws_secret_access_key = REPLACE_ME\n\n"
    );
    assert!(imported.warns("mount /masked: its credentials are masked"));
    let expected = toml! {
        name = "/"
        uri = "s3://lake"
        writable = true
        credentials_file = "larder-credentials"
        profile = "root"
    };
    assert_eq!(imported.tables("mount")[0], expected);
    assert!(imported.files.iter().all(|it| it.is_secret == it.content.contains("SECRET")));
    assert!(!format!("{:?}", imported.report).contains("SECRET"));
}

#[test]
fn a_mount_that_cannot_be_imported_is_reported_and_keeps_its_path() {
    let table = entry("swift://box", "/swift", "")
        + &entry("oss://box", "/unknown-endpoint", "")
        + &entry("s3://box", "/wrong", "alluxio.underfs.s3.endpoint=rejected.test");
    let imported = run(ROOT, Some(&table)).unwrap();
    assert_eq!(imported.mount_values("name"), ["/", "swift", "unknown-endpoint", "wrong"]);
    assert_eq!(imported.mount_values("uri")[1..], ["REPLACE_ME"; 3]);
    let [_, swift, oss, wrong] = &imported.report.mounts[..] else { panic!("four mounts") };
    for (mount, why) in [(swift, "no such store"), (oss, "is not set"), (wrong, "bad endpoint")] {
        assert!(mount.error.as_ref().unwrap().contains(why), "{mount:?}");
    }
    assert_eq!(imported.report.not_imported[0].property, "alluxio.underfs.s3.endpoint");
}

#[test]
fn bad_input_is_named_with_its_line() {
    let line = entry("s3://abc", "/a", "");
    let twice = line.clone() + &entry("s3://other", "/a", "");
    let endpoint = "alluxio.underfs.s3.endpoint";
    for (site, table, message) in [
        (format!("{ROOT}path=C:\\users"), None, "site:2: \\u is not followed"),
        (format!("{ROOT}{SYNC}=5min # often"), None, "a # starts a comment only"),
        (format!("{ROOT}{SYNC}=9999999999999999d"), None, "is not a duration"),
        (format!("{ROOT}{TIER}.level0.dirs.quota=lots"), None, "quota: \"lots\" is not a size"),
        (format!("{ROOT}{TIER}.level0.dirs.path=disk"), None, "is not an absolute path"),
        (format!("{ROOT}{TIER}.levels=0"), None, "expected a number from 1"),
        (format!("{ROOT}{endpoint}=${{host}}"), None, "${host} is not defined"),
        (format!("{ROOT}{endpoint}=${{a}}\na=${{a}}${{a}}"), None, "are circular"),
        ("binary\0\0".to_owned(), None, "site is not a text file"),
        ("#".repeat((4 << 20) + 1), None, "site is larger than the limit"),
        (String::new(), None, "found no mount"),
        (line.clone(), None, "site is a mount table"),
        (String::new(), Some(&line[..70]), "table:1: incomplete mount entry"),
        (String::new(), Some(&twice), "table:2: \"/a\" is listed twice"),
        (String::new(), Some("Permission denied"), "table lists no mounts"),
    ] {
        let error = run(site, table).err().expect(message);
        assert_eq!(error.kind(), ErrorKind::Invalid);
        assert!(error.to_string().contains(message), "{error}");
    }
    let missing = Input::read("site".to_owned(), Err::<io::Empty, _>(io::Error::other("gone")));
    assert_eq!(missing.err().unwrap().to_string(), "failed to read site: gone");
}

#[test]
fn a_site_of_alluxio_3_is_imported_and_told_what_replaces_its_features() {
    let site = "alluxio.dora.client.ufs.root=s3://lake\nalluxio.network.tls.enabled=true\n\
                alluxio.master.audit.logging.enabled=true\nalluxio.etcd.endpoints=http://e\n";
    let import = run(site, None).unwrap();
    assert_eq!(import.mount_values("uri"), ["s3://lake"]);
    assert!(import.warns("alluxio fs persist"));
    let reasons = Vec::from_iter(import.report.not_imported.iter().map(|it| &it.reason));
    assert_eq!(reasons.len(), 3);
    for (reason, word) in reasons.iter().zip(["TLS", "access_log", "cluster.join"]) {
        assert!(reason.contains(word), "{reason}");
    }
}
