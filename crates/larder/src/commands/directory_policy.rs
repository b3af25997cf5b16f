// SPDX-License-Identifier: Apache-2.0
//! The policy that `larder keys` generates from `--read` and `--write`, and the way back from it.

use std::collections::{BTreeMap, BTreeSet};

use larder_core::{Error, Path, Result};
use serde_json::{Value, json};

const ARN: &str = "arn:aws:s3:::";
const LIST: &str = "s3:ListBucket";
/// The AWS CLI needs tags to copy a large file.
const READ_ACTIONS: [&str; 2] = ["s3:GetObject", "s3:GetObjectTagging"];
const WRITE_ACTIONS: [&str; 6] = [
    "s3:GetObject",
    "s3:PutObject",
    "s3:DeleteObject",
    "s3:*ObjectTagging",
    "s3:AbortMultipartUpload",
    "s3:ListMultipartUploadParts",
];

/// What a key may do below a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub(super) enum Access {
    #[display("--read")]
    Read,
    #[display("--write")]
    Write,
}

/// One `--read` or `--write`.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{access} /{mount}/{}", prefix.replace("${$}", "$"))]
pub(super) struct DirectoryRight {
    access: Access,
    mount: String,
    /// Empty, or ends with a slash. It is escaped for a policy.
    prefix: String,
}

impl DirectoryRight {
    pub(super) fn new(access: Access, directory: &str) -> Result<Self> {
        if directory.contains(['*', '?']) {
            let problem = format!("{directory}: name a directory, without wildcards");
            return Err(Error::invalid(problem));
        }
        let path: Path = format!("{}/", directory.trim_end_matches('/')).parse()?;
        if path.mount.is_root() {
            return Err(Error::invalid("name the directories in /, or write a --policy for all"));
        }
        let prefix = path.key.as_str().replace('$', "${$}");
        Ok(Self { access, mount: path.mount.as_str().trim_start_matches('/').to_owned(), prefix })
    }

    /// Returns whether the directory of `other` is this one or below it.
    pub(super) fn contains(&self, other: &Self) -> bool {
        self.mount == other.mount && other.prefix.starts_with(&self.prefix)
    }

    /// Returns whether this allows all that `other` does.
    pub(super) fn includes(&self, other: &Self) -> bool {
        self.contains(other) && self.access >= other.access
    }

    fn statements(&self) -> [Value; 2] {
        let Self { access, mount, prefix } = self;
        let actions = if *access == Access::Read { &READ_ACTIONS[..] } else { &WRITE_ACTIONS };
        let mut list = allow(LIST, &format!("{ARN}{mount}"));
        if !prefix.is_empty() {
            list["Condition"] = json!({ "StringLike": { "s3:prefix": format!("{prefix}*") } });
        }
        [allow(actions, &format!("{ARN}{mount}/{prefix}*")), list]
    }

    fn of_statement(statement: &Value) -> Option<Self> {
        let access = match &statement["Action"] {
            actions if *actions == json!(READ_ACTIONS) => Access::Read,
            actions if *actions == json!(WRITE_ACTIONS) => Access::Write,
            _ => return None,
        };
        let files = statement["Resource"].as_str()?.strip_prefix(ARN)?.strip_suffix('*')?;
        Self::new(access, &format!("/{}", files.replace("${$}", "$"))).ok()
    }
}

/// Returns the policy that gives these `rights`.
pub(super) fn policy_of(rights: &[DirectoryRight]) -> String {
    json!({ "Version": "2012-10-17", "Statement": statements_of(rights) }).to_string()
}

/// Returns the rights from which `policy` was generated; `None` if somebody has written it.
pub(super) fn rights_of(policy: &Value) -> Option<Vec<DirectoryRight>> {
    let statements = policy["Statement"].as_array()?;
    let rights = Vec::from_iter(statements.iter().filter_map(DirectoryRight::of_statement));
    let generated = statements_of(&rights);
    let is_whole =
        rights.iter().flat_map(DirectoryRight::statements).all(|it| statements.contains(&it));
    (is_whole && statements.iter().all(|it| generated.contains(it))).then_some(rights)
}

fn statements_of(rights: &[DirectoryRight]) -> Vec<Value> {
    let mut directories = BTreeMap::<&str, BTreeSet<&str>>::new();
    for DirectoryRight { mount, prefix, .. } in rights {
        directories.entry(mount).or_default().insert(prefix);
    }
    directories.retain(|_, prefixes| !prefixes.contains(""));
    let ways = directories.iter().flat_map(|(mount, prefixes)| way_to(mount, prefixes));
    rights.iter().flat_map(DirectoryRight::statements).chain(ways).collect()
}

/// Returns the statements that let clients find these directories of a mount, and no other name.
fn way_to(mount: &str, prefixes: &BTreeSet<&str>) -> [Value; 3] {
    let bucket = format!("{ARN}{mount}");
    // Clients ask whether a bare name is a file, and give up unless the answer is 404.
    let bare = prefixes.iter().map(|it| format!("{bucket}/{}", it.trim_end_matches('/')));
    let mut above = BTreeSet::from([""]);
    for prefix in prefixes {
        above.extend(prefix.match_indices('/').flat_map(|(at, _)| [&prefix[..at], &prefix[..=at]]));
    }
    let mut browse = allow(LIST, &bucket);
    browse["Condition"] = json!({ "StringEquals": { "s3:delimiter": "/", "s3:prefix": above } });
    // This allows a listing without a prefix. A name that a policy excepts like this is hidden from
    // every listing, unless another statement allows it.
    let mut top = allow(LIST, &bucket);
    top["Condition"] = json!({
        "StringEquals": { "s3:delimiter": "/" },
        "StringNotLikeIfExists": { "s3:prefix": "*" },
    });
    [allow("s3:GetObject", &Vec::from_iter(bare)), browse, top]
}

fn allow(action: impl serde::Serialize, resource: &impl serde::Serialize) -> Value {
    json!({ "Effect": "Allow", "Action": action, "Resource": resource })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_generated_policy_gives_its_rights_back() {
        let given =
            [(Access::Read, "/lake/a/b$c"), (Access::Write, "lake/d/"), (Access::Read, "/pond")];
        let rights = given.map(|(access, path)| DirectoryRight::new(access, path).unwrap());
        let mut policy: Value = serde_json::from_str(&policy_of(&rights)).unwrap();
        assert_eq!(rights_of(&policy).unwrap(), rights);
        // A stored policy may lack the statements for browsing.
        policy["Statement"].as_array_mut().unwrap().truncate(6);
        assert_eq!(rights_of(&policy).unwrap(), rights);
        policy["Statement"][0]["Condition"] = json!({ "Bool": { "aws:SecureTransport": "true" } });
        assert_eq!(rights_of(&policy), None);
    }
}
