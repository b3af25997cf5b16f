// SPDX-License-Identifier: Apache-2.0
//! Spreads connections over the addresses of a host, and avoids those that respond slowly.
//!
//! Each connection starts at the next address. An address whose last responses all took several
//! times the host's median is *demoted* for a while: its connections are closed, and new
//! connections try it last.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
    vec,
};

use futures::future::BoxFuture;
use http::Extensions;
use hyper_util::client::legacy::connect::{CaptureConnection, HttpInfo, dns::Name};
use larder_core::Clock;
use parking_lot::Mutex;
use tower::Service;

/// A response is slow if it takes this many times the median, plus [`SLOW_MARGIN`].
const SLOW_FACTOR: u32 = 4;
const SLOW_MARGIN: Duration = Duration::from_millis(50);
/// The number of consecutive slow responses that demotes an address.
const STRIKES_MAX: u32 = 3;
const DEMOTED_FOR: Duration = Duration::from_secs(30);
/// The estimate of the median moves by this fraction of itself toward each response.
const MEDIAN_STEP_DIVISOR: u32 = 16;
const HOSTS_MAX: usize = 64;

/// What is known of the hosts that have several addresses. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Addresses {
    hosts: Arc<Mutex<HashMap<String, Host>>>,
    clock: Clock,
}

#[derive(Debug, Default)]
struct Host {
    connections: usize,
    address_count: usize,
    median: Option<Duration>,
    /// The addresses that have responded slowly.
    strikes: HashMap<IpAddr, Strikes>,
}

/// The slow responses in a row of one address.
#[derive(Debug, Default)]
struct Strikes {
    count: u32,
    /// When the slow responses are forgiven.
    until: Duration,
}

/// Resolves the host of one connection.
#[derive(Debug, Clone)]
pub(super) struct Resolver {
    addresses: Addresses,
    /// The host, and the address that is tried first.
    first: Arc<OnceLock<(String, IpAddr)>>,
}

/// Measures the wait for one response, also if the request is abandoned.
pub(super) struct ResponseTimer {
    addresses: Addresses,
    host: String,
    connection: CaptureConnection,
    started: Duration,
    pub(super) is_answered: bool,
}

impl Addresses {
    pub(super) fn new(clock: Clock) -> Self {
        Self { hosts: Arc::default(), clock }
    }

    pub(super) fn resolver(&self) -> Resolver {
        Resolver { addresses: self.clone(), first: Arc::default() }
    }

    /// Starts to time a request, unless its host has only one address.
    pub(super) fn time(
        &self,
        host: &str,
        capture: impl FnOnce() -> CaptureConnection,
    ) -> Option<ResponseTimer> {
        self.hosts.lock().contains_key(host).then(|| ResponseTimer {
            addresses: self.clone(),
            host: host.to_owned(),
            connection: capture(),
            started: self.clock.elapsed(),
            is_answered: false,
        })
    }
}

impl Host {
    /// Puts `found` into the order in which a new connection tries them.
    fn order(&mut self, found: &mut [SocketAddr], now: Duration) {
        // The system has put the preferred family first.
        let preferred = found.first().map(SocketAddr::is_ipv4);
        let rank =
            |it: &SocketAddr| (self.is_demoted(it.ip(), now), Some(it.is_ipv4()) != preferred);
        found.sort_by_key(|it| (rank(it), it.ip()));
        let best = found.iter().filter(|it| rank(it) == rank(&found[0])).count();
        found[..best].rotate_left(self.connections % best.max(1));
        (self.connections, self.address_count) = (self.connections + 1, found.len());
    }

    /// Records a response, or a request that was abandoned after `waited`.
    fn record(&mut self, address: IpAddr, waited: Duration, is_answered: bool, now: Duration) {
        let median = self.median.unwrap_or(waited);
        if waited > median * SLOW_FACTOR + SLOW_MARGIN {
            self.strike(address, 1, now);
        } else if is_answered && !self.is_demoted(address, now) {
            self.strikes.remove(&address);
        }
        if is_answered {
            let step = median / MEDIAN_STEP_DIVISOR + Duration::from_micros(1);
            self.median = Some(waited.clamp(median.saturating_sub(step), median + step));
        }
    }

    fn strike(&mut self, address: IpAddr, count: u32, now: Duration) {
        self.strikes.retain(|_, strikes| now < strikes.until);
        // If most addresses are slow, the cause lies elsewhere.
        let demoted = self.strikes.values().filter(|strikes| strikes.count >= STRIKES_MAX).count();
        if demoted < self.address_count / 2 {
            let strikes = self.strikes.entry(address).or_default();
            strikes.count += count;
            strikes.until = now + DEMOTED_FOR;
        }
    }

    fn is_demoted(&self, address: IpAddr, now: Duration) -> bool {
        self.strikes
            .get(&address)
            .is_some_and(|strikes| strikes.count >= STRIKES_MAX && now < strikes.until)
    }
}

impl Resolver {
    /// Demotes the address that was tried first, unless the connection leads there.
    pub(super) fn record_connection(&self, peer: IpAddr) {
        if let Some((host, first)) = self.first.get().filter(|(_, first)| *first != peer)
            && let Some(host) = self.addresses.hosts.lock().get_mut(host)
        {
            host.strike(*first, STRIKES_MAX, self.addresses.clock.elapsed());
        }
    }
}

impl Service<Name> for Resolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let Self { addresses, first } = self.clone();
        Box::pin(async move {
            let mut found = Vec::from_iter(tokio::net::lookup_host((name.as_str(), 0)).await?);
            let name = name.to_string();
            let mut hosts = addresses.hosts.lock();
            if found.len() > 1 && (hosts.len() < HOSTS_MAX || hosts.contains_key(&name)) {
                hosts.entry(name.clone()).or_default().order(&mut found, addresses.clock.elapsed());
                first.get_or_init(|| (name, found[0].ip()));
            }
            Ok(found.into_iter())
        })
    }
}

impl Drop for ResponseTimer {
    fn drop(&mut self) {
        let connection = self.connection.connection_metadata();
        let mut extras = Extensions::new();
        let Some(connection) = connection.as_ref() else { return };
        connection.get_extras(&mut extras);
        let now = self.addresses.clock.elapsed();
        let mut hosts = self.addresses.hosts.lock();
        if let Some((info, host)) = extras.get::<HttpInfo>().zip(hosts.get_mut(&self.host)) {
            let address = info.remote_addr().ip();
            host.record(address, now - self.started, self.is_answered, now);
            if host.is_demoted(address, now) {
                connection.poison();
            }
        }
    }
}
