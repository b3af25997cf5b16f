// SPDX-License-Identifier: Apache-2.0
//! Runs the import, and formats its files and its report.

use larder_core::{Error, Result};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use toml::Value;

use crate::{
    caches::{self, CacheDirectory},
    fuse,
    input::Input,
    mount_table::{self, MountEntry},
    mounts::{self, TranslatedMount},
    properties::{self, Property},
    reasons::reason,
    site::Site,
    stores::Credentials,
    units::format_size,
};

const CONFIG_FILE: &str = "larder.toml";
const HADOOP_FILE: &str = "larder-site.xml";
const CREDENTIALS_FILE: &str = "larder-credentials";
/// Stands for a hidden secret or an unknown store, so that the mount fails until it is replaced.
const PLACEHOLDER: &str = "REPLACE_ME";
/// What only Alluxio's workers or its journal may hold. Any user may have caused it, whatever the
/// properties say.
const LEFT_BEHIND: [&str; 4] = [
    "files that were written with MUST_CACHE or ASYNC_THROUGH may be only in Alluxio; run `alluxio \
     fs persist /` before you stop it",
    "modes, owners, empty directories, pins and the sync intervals of pathConf are only in \
     Alluxio's journal, so private files become readable; run `larder import-journal` before you \
     let other users in",
    "the content types and tags of S3 uploads stay in Alluxio",
    "a TTL with the action delete also removes files that Larder has rewritten; run `alluxio fs \
     unsetTtl` on such paths first",
];
/// Encodes everything that is special in a URI, in XML or in Hadoop's lists and variables.
const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b':').remove(b'@').remove(b'.').remove(b'-').remove(b'_');

/// Validates the text of a Larder configuration file.
pub type Validator = fn(&str) -> Result<()>;

/// The result of an import.
#[derive(Default)]
pub struct Import {
    /// The files to write. The configuration comes after the files that it names.
    pub files: Vec<OutputFile>,
    /// What to tell the user.
    pub report: Report,
}

/// A file for the output directory.
pub struct OutputFile {
    /// The file name.
    pub name: String,
    /// The whole text.
    pub content: String,
    /// Whether only its owner may read the file.
    pub is_secret: bool,
}

/// What was imported and what was not. Contains no secrets.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// All of Alluxio's mounts, ordered by mount point.
    pub mounts: Vec<ReportedMount>,
    /// The properties that the files do not reflect.
    pub not_imported: Vec<SkippedProperty>,
    /// What the user has to check or complete.
    pub warnings: Vec<String>,
}

/// What became of one of Alluxio's mounts.
#[derive(Debug, Serialize)]
pub struct ReportedMount {
    /// The path in Alluxio's namespace.
    pub mount_point: String,
    /// The name of the mount in Larder.
    pub name: String,
    /// The location of the store, without credentials.
    pub uri: String,
    /// Why the mount was not imported.
    pub error: Option<String>,
}

/// A property that was not imported.
#[derive(Debug, Serialize)]
pub struct SkippedProperty {
    /// The key.
    pub property: String,
    /// `FILE:LINE`.
    pub location: String,
    /// Why, and what takes its place.
    pub reason: String,
}

/// Converts properties files, of which later ones take precedence, and a mount table. A mount that
/// `validate` rejects is left out and reported.
///
/// Fails with `Invalid` if a file cannot be parsed, or if a value that is needed is invalid.
pub fn import(
    site_files: &[Input],
    mount_file: Option<&Input>,
    validate: Validator,
) -> Result<Import> {
    let mut import = Import::default();
    let site = read_site(site_files, &mut import.report.warnings)?;
    let mut entries = match mount_file {
        Some(input) => mount_table::parse(input)?,
        None => {
            let warning = "only the root mount is known; pass the output of `alluxio fs mount` \
                           with --mounts for the others";
            import.report.warnings.push(warning.to_owned());
            Vec::new()
        }
    };
    import.report.warnings.extend(LEFT_BEHIND.map(str::to_owned));
    mounts::add_root(&site, &mut entries)?;
    let mounts = mounts::translate(&site, &entries, validate)?;
    let caches = caches::translate(&site, &mut import.report.warnings)?;
    let cache_tables: String = caches.iter().map(cache_table).collect();
    validate(&cache_tables)?;

    let mut config =
        "# Imported from Alluxio. Add a [cluster] table to run several nodes.\n".to_owned();
    mounts.iter().for_each(|mount| config += &import.add_mount(mount));
    import.add_file(HADOOP_FILE, &hadoop_properties(&mounts), false);
    import.add_file(CONFIG_FILE, &(config + &cache_tables + &fuse::table(&site)?), false);
    import.report.not_imported = skipped_properties(&site, &entries);
    Ok(import)
}

fn read_site(files: &[Input], warnings: &mut Vec<String>) -> Result<Site> {
    let mut all = Vec::new();
    for input in files {
        if mount_table::has_entries(input) {
            return Err(Error::invalid(format!(
                "{} is a mount table, not a properties file; pass it with --mounts",
                input.name
            )));
        }
        let properties = properties::parse(input)?;
        if properties.is_empty() {
            warnings
                .push(format!("{} has no properties; check that it is the right file", input.name));
        }
        all.extend(properties);
    }
    Ok(Site::new(all))
}

impl Import {
    /// Reports a mount and saves its credentials. Returns its part of the configuration.
    fn add_mount(&mut self, mount: &TranslatedMount<'_>) -> String {
        let TranslatedMount { entry, name, label, store } = mount;
        let point = &entry.mount_point;
        self.report.mounts.push(ReportedMount {
            mount_point: point.clone(),
            name: name.to_string(),
            uri: store.as_ref().map_or_else(|_| mounts::shown(&entry.ufs), |it| it.uri.clone()),
            error: store.as_ref().err().cloned(),
        });
        let Ok(store) = store else {
            // Without a mount here, the store above would get the files of this directory.
            let table = mounts::table(name, PLACEHOLDER, [].iter());
            return format!(
                "\n# Not imported. Larder does not start until this has a store.\n{table}"
            );
        };
        self.report.warnings.extend(store.warning.map(|it| format!("mount {point}: {it}")));
        let credentials =
            store.credentials.as_ref().map(|it| self.add_credentials(point, label, it));
        let settings = store.settings.iter().chain(credentials.iter().flatten());
        format!("\n{}", mounts::table(name, &store.uri, settings))
    }

    /// Adds the secrets of a mount to a file, and returns the settings that refer to them.
    fn add_credentials(
        &mut self,
        point: &str,
        label: &str,
        it: &Credentials,
    ) -> Vec<(&'static str, Value)> {
        let mut is_complete = true;
        let mut reveal = |secret: &Option<String>| {
            is_complete &= secret.is_some();
            secret.clone().unwrap_or_else(|| PLACEHOLDER.to_owned())
        };
        let (file, content, profile) = match it {
            Credentials::KeyPair { access_key, secret_key } => {
                let access = reveal(access_key);
                let secret = reveal(secret_key);
                let content = format!(
                    "[{label}]\naws_access_key_id = {access}\naws_secret_access_key = {secret}\n\n"
                );
                (CREDENTIALS_FILE.to_owned(), content, Some(("profile", label.into())))
            }
            // A connection string is a whole file.
            Credentials::AzureKey { account, key } => {
                let content = format!("AccountName={account};AccountKey={}\n", reveal(key));
                (format!("{CREDENTIALS_FILE}.{label}"), content, None)
            }
        };
        if !is_complete {
            self.report.warnings.push(format!(
                "mount {point}: its credentials are masked, incomplete or defined elsewhere; \
                 replace {PLACEHOLDER} in {file}"
            ));
        }
        self.add_file(&file, &content, true);
        [("credentials_file", file.into())].into_iter().chain(profile).collect()
    }

    /// Appends to the file of this name, or adds it.
    fn add_file(&mut self, name: &str, content: &str, is_secret: bool) {
        match self.files.iter_mut().find(|it| it.name == name) {
            Some(file) => file.content.push_str(content),
            None => {
                let name = name.to_owned();
                let content = content.to_owned();
                self.files.push(OutputFile { name, content, is_secret });
            }
        }
    }
}

fn cache_table(cache: &CacheDirectory) -> String {
    let size = cache.size.map(|it| format!("size = \"{}\"\n", format_size(it)));
    let path = Value::from(cache.path.display().to_string());
    format!("\n[[cache]]\npath = {path}\n{}", size.unwrap_or_default())
}

/// Formats the settings of Larder's Hadoop jar, which learns the mount points from Larder.
fn hadoop_properties(mounts: &[TranslatedMount<'_>]) -> String {
    let property = |name: &str, value: &str| {
        format!(
            "  <property>\n    <name>{name}</name>\n    <value>{value}</value>\n  </property>\n"
        )
    };
    let mut xml = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<!-- Add these to core-site.xml, \
                   with a Larder key in fs.larder.credentials.file. -->\n<configuration>\n"
        .to_owned();
    xml += &property("fs.alluxio.impl", "io.larder.hadoop.LarderFileSystem");
    xml += &property("fs.AbstractFileSystem.alluxio.impl", "io.larder.hadoop.LarderFs");
    xml += &property("fs.larder.endpoint", "http://127.0.0.1:9710");
    xml += &property("fs.larder.mount.larder-root", "alluxio:///");
    for TranslatedMount { entry, name, store, .. } in mounts {
        // Takes effect only if the user also gives the store's scheme to the jar.
        let is_hadoop = ["hdfs:", "gs:", "abfs", "wasb"].iter().any(|it| entry.ufs.starts_with(it));
        let has_inner = |it: &TranslatedMount<'_>| {
            it.name != *name && it.name.directory().starts_with(&name.directory())
        };
        if is_hadoop && store.is_ok() && name.is_plain() && !mounts.iter().any(has_inner) {
            let uri = utf8_percent_encode(&entry.ufs, ENCODED).to_string();
            xml += &property(&format!("fs.larder.mount.{name}"), &uri);
        }
    }
    xml + "</configuration>\n"
}

fn skipped_properties(site: &Site, entries: &[MountEntry]) -> Vec<SkippedProperty> {
    let overridden = |property: &Property| {
        let last = site.get(&property.key).filter(|last| !std::ptr::eq(*last, property))?;
        Some(format!("{} overrides it", last.location))
    };
    let of_site = site.properties.iter().map(|it| (it, overridden(it)));
    let options = entries.iter().flat_map(|it| &it.options).map(|it| (it, None));
    let skipped = of_site.chain(options).filter(|(it, _)| !it.is_imported.get());
    let describe = |(it, overridden): (&Property, Option<String>)| {
        // A secret that has slipped onto a line of its own parses as a key.
        let is_stray = !it.key.contains('.') && it.value.trim_matches('=').is_empty();
        let (property, reason) = if is_stray {
            ("(not shown)", "the line is not a property".to_owned())
        } else {
            (it.key.as_str(), overridden.unwrap_or_else(|| reason(&it.key).to_owned()))
        };
        SkippedProperty { property: property.to_owned(), location: it.location.clone(), reason }
    };
    skipped.map(describe).collect()
}
