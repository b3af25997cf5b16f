// SPDX-License-Identifier: Apache-2.0
//! Credential discovery and refresh, and the errors when there are no credentials.

use std::{sync::Arc, time::Duration};

use larder_core::{Clock, ErrorKind, RangeSpec, UnixMillis};
use larder_ufs::{
    Condition, UnderStorage,
    environment::Environment,
    mount::{self, StoreContext},
};

use crate::{
    hostile::{TAGGED, collect, config, key},
    server::{AfterReply, Reply, Server},
    stores::{lake, store_context},
};

#[tokio::test]
async fn missing_credentials_fail_fast_with_a_clear_error() {
    // A metadata service that accepts the request and never responds.
    let metadata = Server::start(vec![Reply::raw("", AfterReply::Stall)]).await;
    let server = Server::start(vec![Reply::new("200 OK", TAGGED, "x")]).await;
    let mut config = config(&server);
    config.s3.anonymous = false;
    let environment =
        Environment::fixed([("AWS_EC2_METADATA_SERVICE_ENDPOINT", metadata.address())]);
    let store = mount::open_in(&environment, &config, &lake(), store_context())
        .expect("a store")
        .foreground();
    let stat = tokio::time::timeout(Duration::from_secs(8), store.stat(&key("k"))).await;
    let error = stat.expect("no hang").expect_err("no credentials");
    assert_eq!(error.kind(), ErrorKind::Denied);
    assert!(error.message().contains("AWS_ACCESS_KEY_ID"), "{error}");
    assert_eq!(server.heads().len(), 0);
    let requests = metadata.heads().len();
    assert!(requests <= 2, "expected at most one request for a token and one without");
    // The failure is cached briefly, so the next request does not wait again.
    store.stat(&key("k")).await.expect_err("still none");
    assert_eq!(metadata.heads().len(), requests);
}

#[tokio::test]
async fn instance_metadata_gives_credentials() {
    let credential = r#"{"Code":"Success","AccessKeyId":"ASIAROLE","SecretAccessKey":"hidden",
        "Token":"session","Expiration":"2999-01-01T00:00:00Z"}"#;
    let metadata = Server::start(vec![
        Reply::new("200 OK", "", "token"),
        Reply::new("200 OK", "", "role"),
        Reply::new("200 OK", "", credential),
    ])
    .await;
    let server = Server::start(vec![Reply::new("200 OK", TAGGED, "")]).await;
    let mut config = config(&server);
    config.s3.anonymous = false;
    config.s3.region = Some("eu-west-1".to_owned());
    let environment =
        Environment::fixed([("AWS_EC2_METADATA_SERVICE_ENDPOINT", metadata.address())]);
    let store = mount::open_in(&environment, &config, &lake(), store_context())
        .expect("a store")
        .foreground();
    for _ in 0..2 {
        store.stat(&key("k")).await.expect("a status");
    }
    assert_eq!(metadata.heads().len(), 3, "loaded once: token, role, credential");
    let head = &server.heads()[1];
    assert!(head.contains("Credential=ASIAROLE/"), "{head}");
    assert!(head.contains("/eu-west-1/s3/aws4_request"), "{head}");
    assert!(head.contains("x-amz-security-token: session"), "{head}");
    assert!(!format!("{store:?}").contains("hidden"));
}

#[tokio::test]
async fn a_slow_metadata_service_is_asked_as_often_as_configured() {
    let metadata = Server::start(vec![Reply::raw("", AfterReply::Stall)]).await;
    let mut config = config(&metadata);
    config.s3.anonymous = false;
    let environment = Environment::fixed([
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", metadata.address()),
        ("AWS_EC2_METADATA_V1_DISABLED", "true"),
        ("AWS_METADATA_SERVICE_NUM_ATTEMPTS", "2"),
    ]);
    let store = mount::open_in(&environment, &config, &lake(), store_context()).expect("a store");
    store.foreground().stat(&key("k")).await.expect_err("no credentials");
    until(|| metadata.heads().len() == 2).await;
}

/// Returns the signed request head when the metadata service sends these replies in order.
async fn signed_by(replies: Vec<Reply>) -> Result<String, String> {
    let metadata = Server::start(replies).await;
    let server = Server::start(vec![Reply::new("200 OK", TAGGED, "")]).await;
    let (store, _clock) = open_with_role(&server, &metadata);
    store.stat(&key("k")).await.map_err(|error| error.to_string())?;
    let heads = metadata.heads();
    assert!(!heads.last().expect("a request").contains("x-aws-ec2-metadata-token:"), "{heads:?}");
    Ok(server.heads().remove(0))
}

#[tokio::test]
async fn an_instance_without_tokens_gives_credentials_too() {
    // Expired credentials must still be used if the metadata service has no newer ones, because
    // Amazon continues to accept them.
    let expired = r#"{"Code":"Success","AccessKeyId":"ASIAOLD","SecretAccessKey":"hidden",
        "Token":"session","Expiration":"2020-01-01T00:00:00Z"}"#;
    let found = |text| Reply::new("200 OK", "", text);
    let head = signed_by(vec![Reply::new("404 Not Found", "", ""), found("role"), found(expired)]);
    let head = head.await.expect("a status");
    assert!(head.contains("Credential=ASIAOLD/"), "{head}");
    let none = || Reply::new("403 Forbidden", "", "");
    let refused = Reply::new("401 Unauthorized", "", "");
    let error = signed_by(vec![none(), refused]).await.expect_err("the service requires a token");
    assert!(error.contains("HttpPutResponseHopLimit"), "{error}");
}

#[tokio::test]
async fn a_profile_signs_as_botocore_would() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let file = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).expect("a file");
        path.to_str().expect("UTF-8").to_owned()
    };
    let pair = "aws_access_key_id = AKIAFILE\naws_secret_access_key = s\n";
    let credentials = file("credentials", &format!("[work]\n{pair}[other]\n{pair}"));
    let profiles = file(
        "config",
        "[profile work]\nrole_arn = arn:aws:iam::1:role/r\nsource_profile = gone\n\
         [profile other]\ncredential_process = false\n",
    );
    for (variables, expected) in [
        ([("AWS_PROFILE", "other"), ("AWS_DEFAULT_PROFILE", "")], "Credential=AKIAFILE/"),
        ([("AWS_PROFILE", "missing"), ("AWS_DEFAULT_PROFILE", "other")], "Credential=AKIAFILE/"),
        ([("AWS_PROFILE", "work"), ("AWS_DEFAULT_PROFILE", "")], "'gone', which is missing"),
        (
            [("AWS_PROFILE", "missing"), ("AWS_DEFAULT_PROFILE", "")],
            "is not defined in any profile file",
        ),
    ] {
        let server = Server::start(vec![Reply::new("200 OK", TAGGED, "")]).await;
        let mut config = config(&server);
        config.s3.anonymous = false;
        let environment = Environment::fixed([
            variables[0],
            variables[1],
            ("AWS_CONFIG_FILE", &profiles),
            ("AWS_SHARED_CREDENTIALS_FILE", &credentials),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ]);
        let store = mount::open_in(&environment, &config, &lake(), store_context());
        let output = match store.expect("a store").foreground().stat(&key("k")).await {
            Ok(_) => server.heads().remove(0),
            Err(error) => error.to_string(),
        };
        assert!(output.contains(expected), "{variables:?}: {output}");
    }
}

#[tokio::test]
async fn a_credentials_file_named_for_the_mount_wins() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let file = directory.path().join("credentials");
    let text = "[default]\naws_access_key_id = AKIADEFAULT\naws_secret_access_key = a\n\
        [other]\naws_access_key_id = AKIAOTHER\naws_secret_access_key = b\n";
    std::fs::write(&file, text).expect("a file");
    let environment =
        Environment::fixed([("AWS_ACCESS_KEY_ID", "AKIAENV"), ("AWS_SECRET_ACCESS_KEY", "c")]);
    for (profile, named, expected) in
        [(None, true, "AKIADEFAULT"), (Some("other"), true, "AKIAOTHER"), (None, false, "AKIAENV")]
    {
        let server = Server::start(vec![Reply::new("200 OK", TAGGED, "")]).await;
        let mut config = config(&server);
        config.s3.anonymous = false;
        config.s3.credentials_file = named.then(|| file.clone());
        config.s3.profile = profile.map(str::to_owned);
        let store = mount::open_in(&environment, &config, &lake(), store_context())
            .expect("a store")
            .foreground();
        store.stat(&key("k")).await.expect("a status");
        let head = server.heads().remove(0);
        assert!(head.contains(&format!("Credential={expected}/")), "{head}");
    }
}

fn write_keys(file: &std::path::Path, id: &str) {
    let text = format!("[default]\naws_access_key_id = {id}\naws_secret_access_key = s\n");
    std::fs::write(file, text).expect("a file");
}

/// Opens a store with credentials from `file`, and returns its context for reading metrics.
fn open_with_keys(
    server: &Server,
    file: &std::path::Path,
) -> (Arc<dyn UnderStorage>, StoreContext) {
    let mut config = config(server);
    config.s3.anonymous = false;
    // These tests do not cover timeouts, so avoid hitting one on a busy machine.
    config.s3.read_timeout_ms = Some(5_000);
    config.s3.credentials_file = Some(file.to_owned());
    let context = store_context();
    let store = mount::open_in(&Environment::default(), &config, &lake(), context.clone());
    (store.expect("a store").foreground(), context)
}

#[tokio::test]
async fn credentials_that_were_renewed_are_used_in_flight() {
    let expired = "<Error><Code>ExpiredToken</Code></Error>";
    let found = || Reply::new("200 OK", TAGGED, "0123456789");
    let bare = |status: &str| {
        Reply::raw(
            &format!("HTTP/1.1 {status}\r\n{TAGGED}Content-Length: 0\r\n\r\n"),
            AfterReply::Next,
        )
    };
    let server = Server::start(vec![
        found(),
        Reply::new("400 Bad Request", "", expired),
        found(),
        bare("403 Forbidden"),
        bare("200 OK"),
    ])
    .await;
    let directory = tempfile::tempdir().expect("a scratch directory");
    let file = directory.path().join("credentials");
    write_keys(&file, "AKIAFIRST");
    let (store, context) = open_with_keys(&server, &file);
    let read =
        async || collect(store.read(&key("k"), RangeSpec::All, &Condition::None).await).await;
    assert_eq!(read().await.expect("bytes"), b"0123456789");
    write_keys(&file, "AKIASECOND");
    assert_eq!(read().await.expect("the read succeeds with new credentials"), b"0123456789");
    let heads = server.heads();
    assert!(heads[1].contains("Credential=AKIAFIRST/"), "{}", heads[1]);
    assert!(heads[2].contains("Credential=AKIASECOND/"), "{}", heads[2]);
    assert_eq!(context.metrics.store_totals("lake").requests, 3, "each request is counted");
    // If the credentials have not changed, a rejection is final.
    let error = store.stat(&key("k")).await.expect_err("refused");
    assert_eq!(error.kind(), ErrorKind::Denied);
    assert_eq!(server.heads().len(), 4, "the same credentials should not be retried");
}

/// A metadata service that issues credentials valid for `lasting`, and then stops responding.
async fn silent_after_keys(lasting: Duration) -> Server {
    let end = Clock::system().now().to_system_time() + lasting;
    let end = time::OffsetDateTime::from(end)
        .format(&time::format_description::well_known::Rfc3339)
        .expect("a year of four digits");
    let credential = format!(
        r#"{{"Code":"Success","AccessKeyId":"ASIAROLE","SecretAccessKey":"hidden",
        "Token":"session","Expiration":"{end}"}}"#
    );
    Server::start(vec![
        Reply::new("200 OK", "", "token"),
        Reply::new("200 OK", "", "role"),
        Reply::new("200 OK", "", &credential),
        Reply::raw("", AfterReply::Stall),
    ])
    .await
}

/// Opens a store with credentials from `metadata` and a frozen clock, so that no timeout fires.
fn open_with_role(server: &Server, metadata: &Server) -> (Arc<dyn UnderStorage>, Clock) {
    let mut config = config(server);
    config.s3.anonymous = false;
    let environment =
        Environment::fixed([("AWS_EC2_METADATA_SERVICE_ENDPOINT", metadata.address())]);
    let clock = Clock::manual(UnixMillis(1_000_000));
    let context = StoreContext { clock: clock.clone(), ..store_context() };
    let store = mount::open_in(&environment, &config, &lake(), context).expect("a store");
    (store.foreground(), clock)
}

async fn until(condition: impl Fn() -> bool) {
    let clock = Clock::system();
    for _ in 0..3000 {
        if condition() {
            return;
        }
        clock.sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting for the condition");
}

const BOUND: Duration = Duration::from_secs(30);

#[tokio::test]
async fn expiring_credentials_are_refreshed_in_the_background() {
    let metadata = silent_after_keys(Duration::from_secs(200)).await;
    let server = Server::start(vec![Reply::new("200 OK", TAGGED, "")]).await;
    let (store, clock) = open_with_role(&server, &metadata);
    let stat = async || {
        let key = key("k");
        tokio::time::timeout(BOUND, store.stat(&key)).await.expect("no wait for the renewal")
    };
    stat().await.expect("a status");
    // The credential chain is queried at most once every few seconds.
    clock.advance(Duration::from_secs(6));
    for _ in 0..3 {
        stat().await.expect("a status");
    }
    until(|| metadata.heads().len() == 4).await;
    assert_eq!(
        server.heads().len(),
        4,
        "each request should be sent once, with the current credentials"
    );
}

#[tokio::test]
async fn credential_reload_does_not_block_other_requests() {
    let metadata = silent_after_keys(Duration::from_secs(100_000)).await;
    let expired = "<Error><Code>ExpiredToken</Code></Error>";
    let bare = "HTTP/1.1 200 OK\r\nETag: \"v1\"\r\nContent-Length: 5\r\n\r\n";
    let server = Server::start(vec![
        Reply::raw(bare, AfterReply::Next),
        Reply::new("400 Bad Request", "", expired),
        Reply::raw(bare, AfterReply::Next),
    ])
    .await;
    let (store, _clock) = open_with_role(&server, &metadata);
    store.stat(&key("k")).await.expect("a status");
    let refused = tokio::spawn({
        let store = Arc::clone(&store);
        async move { collect(store.read(&key("k"), RangeSpec::All, &Condition::None).await).await }
    });
    until(|| metadata.heads().len() == 4).await;
    let key = key("k");
    let stat = tokio::time::timeout(BOUND, store.stat(&key)).await;
    stat.expect("the request does not wait for the reload").expect("a status");
    assert!(!refused.is_finished(), "the rejected request should still be waiting for credentials");
    refused.abort();
}
