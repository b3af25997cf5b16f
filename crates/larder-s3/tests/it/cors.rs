// SPDX-License-Identifier: Apache-2.0
//! Pages in browsers: who may ask, and what a browser is told.

use larder_s3::Settings;

use crate::{client::Request, worker::Stage};

const APP: &str = "https://app.example";

#[tokio::test]
async fn pages_of_named_origins_may_read() {
    let cors_origins = vec![APP.to_owned()];
    let stage = Stage::with(Settings { cors_origins, ..Settings::default() }).await;
    stage.memory.put("k", "content");
    let ask = |origin: &str, method: &str| {
        Request::new("OPTIONS", "/lake/k")
            .with("origin", origin)
            .with("access-control-request-method", method)
            .with("access-control-request-headers", "range,authorization")
    };
    // A browser asks without a signature.
    let reply = ask(APP, "GET").send_unsigned(stage.address).await;
    assert_eq!(reply.status, 200);
    assert_eq!(reply.header("access-control-allow-origin"), APP);
    assert_eq!(reply.header("access-control-allow-headers"), "range,authorization");
    for refused in [ask("https://other.example", "GET"), ask(APP, "PATCH")] {
        let reply = refused.send_unsigned(stage.address).await;
        assert_eq!(reply.refusal(), (403, "AccessForbidden".into()));
    }
    let reply = Request::object("k").with("origin", APP).send(stage.address).await;
    assert_eq!((reply.status, reply.text().as_str()), (200, "content"));
    assert_eq!(reply.header("access-control-allow-origin"), APP);
    assert!(reply.header("access-control-expose-headers").contains("etag"));
    let reply = Request::object("missing").with("origin", APP).send(stage.address).await;
    assert_eq!(reply.header("access-control-allow-origin"), APP, "errors are for the page too");
    let reply = Request::object("k").with("origin", "https://other.example").send(stage.address);
    assert_eq!(reply.await.header("access-control-allow-origin"), "");
}
