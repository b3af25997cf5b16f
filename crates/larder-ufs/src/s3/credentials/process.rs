// SPDX-License-Identifier: Apache-2.0
//! The `credential_process` provider: a user-configured command that prints credentials. Most AWS
//! SDKs run it through the shell, and botocore only splits it into words. Larder tries both in
//! turn, the second if the line has shell syntax or there is no shell, as in the container image.
//!
//! The command's stdout contains secrets, and its stderr may too. Stderr is therefore truncated in
//! the log, and never included in errors.

use std::{io, process::Stdio};

use reqsign_aws_v4::Credential;
use reqsign_core::{Context, Error, ProvideCredential, Result, time::Timestamp};
use rustix::process::{Pid, Signal, kill_process_group};
use serde::Deserialize;
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    process::{Child, Command},
};

use crate::http::headers::sanitize;

/// Shell metacharacters, which botocore passes to the command unchanged.
const SHELL_SYNTAX: &str = "$`&|;()<>*?[#~";
/// Maximum number of bytes read from stdout and from stderr.
const OUTPUT_MAX: u64 = 64 << 10;
/// Maximum number of characters of stderr to log.
const STDERR_LOG_MAX: usize = 200;

/// Provides credentials by running a profile's `credential_process`.
#[derive(derive_more::Debug)]
#[debug("ProcessProvider")]
pub(super) struct ProcessProvider {
    /// The shell command line.
    pub(super) line: String,
}

/// The command's output:
/// <https://docs.aws.amazon.com/sdkref/latest/guide/feature-process-credentials.html>.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ProcessCredentials {
    version: u32,
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
    expiration: Option<String>,
}

impl ProvideCredential for ProcessProvider {
    type Credential = Credential;

    async fn provide_credential(&self, _: &Context) -> Result<Option<Credential>> {
        // The line may have been continued in the profile.
        let line = self.line.replace("\\\n", "").replace('\n', " ");
        let load = async |child: io::Result<Child>| credential(&output(child?).await?).map(Some);
        let words = shlex::split(&line).unwrap_or_default();
        let Ok(shell) = spawn(&["sh", "-c", &line]) else { return load(spawn(&words)).await };
        match load(Ok(shell)).await {
            Err(error) if line.contains(|it| SHELL_SYNTAX.contains(it)) => {
                load(spawn(&words)).await.map_err(|_| error)
            }
            loaded => loaded,
        }
    }
}

fn spawn(words: &[impl AsRef<str>]) -> io::Result<Child> {
    let mut words = words.iter().map(AsRef::as_ref);
    let program = words.next().unwrap_or_default();
    let mut command = Command::new(program);
    command.args(words).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let started = command.process_group(0).spawn();
    started.map_err(|error| io::Error::other(format!("cannot run '{program}': {error}")))
}

/// Parses a time in the forms that programs write for the AWS CLI.
pub(super) fn timestamp(text: &str) -> Result<Timestamp> {
    text.replace("UTC", "Z").parse().or_else(|_| Timestamp::parse_rfc2822(text))
}

fn credential(output: &[u8]) -> Result<Credential> {
    let wrong = || Error::unexpected("the output contains no key pair in the Version 1 format");
    let printed: ProcessCredentials = serde_json::from_slice(output).map_err(|_| wrong())?;
    if printed.version != 1 {
        return Err(wrong());
    }
    let expires_in = printed.expiration.as_deref().map(timestamp).transpose();
    Ok(Credential {
        access_key_id: printed.access_key_id,
        secret_access_key: printed.secret_access_key,
        session_token: printed.session_token.filter(|token| !token.is_empty()),
        expires_in: expires_in
            .map_err(|_| Error::unexpected("the Expiration field is not a valid timestamp"))?,
    })
}

/// Returns the command's stdout. Oversized output is truncated and then fails to parse.
async fn output(mut child: Child) -> Result<Vec<u8>> {
    let guard = ProcessGroupGuard::new(child.id());
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let (stdout, stderr) = tokio::try_join!(read_limited(stdout), read_limited(stderr))?;
    let status = child.wait().await?;
    guard.disarm();
    if status.success() {
        return Ok(stdout);
    }
    let complaint = sanitize(&String::from_utf8_lossy(&stderr), STDERR_LOG_MAX);
    tracing::warn!(%status, stderr = %complaint, "the profile's credential_process failed");
    Err(Error::unexpected(format!("{status}; see the log for its stderr")))
}

async fn read_limited(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(OUTPUT_MAX).read_to_end(&mut bytes).await?;
    }
    Ok(bytes)
}

/// Kills the command's process group when dropped, unless the command has exited.
struct ProcessGroupGuard(Option<Pid>);

impl ProcessGroupGuard {
    fn new(id: Option<u32>) -> Self {
        Self(id.and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)))
    }

    fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // The process may have just exited.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_credentials_are_accepted() {
        let pair = r#"{"Version":1,"AccessKeyId":"A","SecretAccessKey":"S""#;
        let whole = |rest: &str| credential(format!("{pair}{rest}").as_bytes());
        for end in ["2999-01-01T00:00:00UTC", "Thu, 01 Jan 2099 00:00:00 GMT"] {
            assert!(timestamp(end).is_ok(), "{end}");
        }
        let lasting = whole(r#","SessionToken":""}"#).expect("a pair");
        assert_eq!((lasting.session_token, lasting.expires_in), (None, None));
        let ending = whole(r#","SessionToken":"T","Expiration":"2999-01-01T00:00:00+00:00"}"#);
        assert!(ending.expect("a pair").expires_in.is_some());
        assert!(
            whole(r#","Expiration":"soon"}"#).is_err(),
            "an invalid expiration must not mean no expiry"
        );
        let later = pair.replace('1', "2") + "}";
        for output in ["", "log in at https://…", "{}", pair, &later] {
            let error = credential(output.as_bytes()).expect_err(output).to_string();
            assert!(error.contains("no key pair"), "{error}");
        }
    }
}
