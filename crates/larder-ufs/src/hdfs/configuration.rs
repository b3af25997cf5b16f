// SPDX-License-Identifier: Apache-2.0
//! Reads Hadoop's configuration files, to get the properties that `hdfs-native` neither applies nor
//! exposes. `final`, `xi:include` and external entities are honoured; `${…}` is not expanded.

use std::{
    collections::{HashMap, HashSet},
    fmt::Display,
    fs,
    path::{Path, PathBuf},
};

use larder_core::{Error, Result};
use larder_xml::Element;

use crate::environment::Environment;

const INCLUDE_DEPTH_MAX: usize = 8;

/// The properties of `core-site.xml` and `hdfs-site.xml`.
#[derive(Default)]
pub(super) struct Configuration {
    values: HashMap<String, String>,
    /// Properties that later files cannot override.
    finals: HashSet<String>,
}

impl Configuration {
    /// Loads the files in `HADOOP_CONF_DIR`, or else `HADOOP_HOME/etc/hadoop`. The result is empty
    /// if neither is set.
    pub(super) fn load(environment: &Environment) -> Result<Self> {
        let variable = |name| environment.first(&[name]).map(PathBuf::from);
        let directory = variable("HADOOP_CONF_DIR")
            .or_else(|| Some(variable("HADOOP_HOME")?.join("etc/hadoop")));
        let mut configuration = Self::default();
        let Some(directory) = directory else { return Ok(configuration) };
        for file in ["core-site.xml", "hdfs-site.xml"].map(|name| directory.join(name)) {
            if file.try_exists().map_err(|error| unreadable(&file, error))? {
                configuration.add_file(&file, 0)?;
            }
        }
        Ok(configuration)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    fn add_file(&mut self, file: &Path, depth: usize) -> Result<()> {
        if depth > INCLUDE_DEPTH_MAX {
            return Err(unreadable(file, "it includes itself"));
        }
        let load = |uri: &str| read(&resolve_relative(file, uri)).ok();
        let root = Element::parse_with_entities(&read(file)?, &load);
        self.add_element(&root.map_err(|error| unreadable(file, error))?, file, depth)
    }

    fn add_element(&mut self, element: &Element, file: &Path, depth: usize) -> Result<()> {
        match element.name.as_str() {
            "property" => self.add_property(element),
            "include" => {
                let included =
                    resolve_relative(file, element.attribute("href").unwrap_or_default());
                match element.child("fallback") {
                    Some(fallback) if !included.exists() => {
                        self.add_element(fallback, file, depth)?;
                    }
                    _ => self.add_file(&included, depth + 1)?,
                }
            }
            _ => element.children.iter().try_for_each(|it| self.add_element(it, file, depth))?,
        }
        Ok(())
    }

    fn add_property(&mut self, property: &Element) {
        let field = |name: &str| {
            let text = property.text(name).filter(|it| !it.is_empty());
            text.or(property.attribute(name)).map(str::trim)
        };
        let (Some(name), Some(value)) = (field("name"), field("value")) else { return };
        if !self.finals.contains(name) {
            self.values.insert(name.to_owned(), value.to_owned());
        }
        if field("final") == Some("true") {
            self.finals.insert(name.to_owned());
        }
    }
}

fn resolve_relative(file: &Path, uri: &str) -> PathBuf {
    file.parent().unwrap_or(file).join(uri.trim_start_matches("file:"))
}

/// Reads a file as lossy UTF-8, because its comments may use another encoding.
fn read(file: &Path) -> Result<String> {
    let bytes = fs::read(file).map_err(|error| unreadable(file, error))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn unreadable(file: &Path, cause: impl Display) -> Error {
    Error::invalid(format!(
        "cannot read the HDFS configuration {} ({cause}); fix the file or HADOOP_CONF_DIR, and \
         restart Larder",
        file.display()
    ))
}
