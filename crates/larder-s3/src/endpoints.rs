// SPDX-License-Identifier: Apache-2.0
//! The addresses at which clients reach this node and its peers.

use std::{net::SocketAddr, sync::OnceLock};

use http::uri::Authority;

/// The addresses of this node and its peers. Each is set once it is known.
#[derive(Default, derive_more::Debug)]
#[debug("Endpoints({s3:?}, {http:?})")]
pub struct Endpoints {
    /// The URL scheme and the listen address of the S3 front end.
    pub s3: OnceLock<(&'static str, SocketAddr)>,
    /// The URL scheme and the listen address of the HTTP front end.
    pub http: OnceLock<(&'static str, SocketAddr)>,
    /// Returns the S3 URLs of the reachable peers.
    pub peers: OnceLock<Box<dyn Fn() -> Vec<String> + Send + Sync>>,
}

impl Endpoints {
    /// Returns the S3 URL for the clients of other nodes, which reach this one at the `HOST:PORT`
    /// in `advertised`. Returns `None` if they cannot reach the S3 front end.
    pub fn s3_url(&self, advertised: &str) -> Option<String> {
        let (scheme, address) = *self.s3.get()?;
        url(scheme, address, advertised)
    }

    /// Returns the URL of the HTTP front end for a client that reaches this node at `host`.
    pub(crate) fn http_url(&self, host: &str) -> Option<String> {
        let (scheme, address) = *self.http.get()?;
        url(scheme, address, host)
    }
}

/// Returns the URL of a listener for someone who reaches this machine at `authority`, unless the
/// listener is on loopback and they are not.
fn url(scheme: &str, address: SocketAddr, authority: &str) -> Option<String> {
    let authority = authority.parse::<Authority>().ok()?;
    let host = authority.host();
    if address.ip().is_unspecified() {
        return Some(format!("{scheme}://{host}:{}", address.port()));
    }
    let ip = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    let is_local = ip.map_or(host.eq_ignore_ascii_case("localhost"), |ip| ip.is_loopback());
    (is_local || !address.ip().is_loopback()).then(|| format!("{scheme}://{address}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_reachable_from_where_it_is_asked_for() {
        for (listener, authority, expected) in [
            ("0.0.0.0:2", "node:1", Some("http://node:2")),
            ("[::]:2", "[fd00::1]:1", Some("http://[fd00::1]:2")),
            ("10.0.0.1:2", "node:1", Some("http://10.0.0.1:2")),
            ("127.0.0.1:2", "localhost:1", Some("http://127.0.0.1:2")),
            ("127.0.0.1:2", "[::1]:1", Some("http://127.0.0.1:2")),
            ("127.0.0.1:2", "10.0.0.1:1", None),
        ] {
            let found = url("http", listener.parse().expect("an address"), authority);
            assert_eq!(found.as_deref(), expected, "{listener} from {authority}");
        }
    }
}
