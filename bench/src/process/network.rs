// SPDX-License-Identifier: Apache-2.0
//! Simulates several hosts on one machine, as network namespaces on a bridge with rate-limited
//! links in both directions. Requires root, `ip` and `tc`.

use std::{
    net::{IpAddr, Ipv4Addr},
    process::Command,
};

use anyhow::{Context as _, Result, bail};

/// Simulated hosts that are reachable from this one. They are removed on drop; their processes must
/// have exited by then.
#[derive(Debug)]
pub struct Network {
    name: String,
    hosts: u8,
}

impl Network {
    /// Creates `hosts` hosts, each with a link limited to `rate`, in `tc` syntax.
    pub fn new(hosts: u8, rate: &str) -> Result<Self> {
        let network = Self { name: format!("lb{}", std::process::id() % 100_000), hosts };
        let bridge = &network.name;
        run(&format!("ip link add {bridge} type bridge"))?;
        run(&format!("ip addr add {}/24 dev {bridge}", address(1)))?;
        run(&format!("ip link set {bridge} up"))?;
        for host in 0..hosts {
            let name = network.host(host);
            let address = network.address(host);
            let limit = format!("root tbf rate {rate} burst 512kb latency 100ms");
            run(&format!("ip netns add {name}"))?;
            run(&format!("ip link add {name} type veth peer name eth0 netns {name}"))?;
            run(&format!("ip link set {name} master {bridge} up"))?;
            run(&format!("ip -n {name} addr add {address}/24 dev eth0"))?;
            run(&format!("ip -n {name} link set eth0 up"))?;
            run(&format!("ip -n {name} link set lo up"))?;
            run(&format!("tc -n {name} qdisc add dev eth0 {limit}"))?;
            run(&format!("tc qdisc add dev {name} {limit}"))?;
        }
        Ok(network)
    }

    /// Returns the IP address of a host.
    #[must_use]
    pub fn address(&self, host: u8) -> IpAddr {
        address(host + 2)
    }

    /// Returns the address at which the hosts reach this one.
    #[must_use]
    pub fn gateway(&self) -> IpAddr {
        address(1)
    }

    /// Returns the command prefix that runs a program on a host.
    #[must_use]
    pub fn launcher(&self, host: u8) -> Vec<String> {
        // Unlike `ip netns exec`, this leaves the program's FUSE mount visible here.
        vec!["nsenter".to_owned(), format!("--net=/run/netns/{}", self.host(host))]
    }

    fn host(&self, host: u8) -> String {
        format!("{}-{host}", self.name)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Ignore errors: setup may have failed before everything was created.
        for host in 0..self.hosts {
            let _ = run(&format!("ip link del {}", self.host(host)));
            let _ = run(&format!("ip netns del {}", self.host(host)));
        }
        let _ = run(&format!("ip link del {}", self.name));
    }
}

/// Returns an address in 198.18.0.0/15, which is reserved for benchmarks (RFC 2544).
fn address(host: u8) -> IpAddr {
    Ipv4Addr::new(198, 18, 77, host).into()
}

fn run(command: &str) -> Result<()> {
    let mut words = command.split(' ');
    let program = words.next().unwrap_or_default();
    let done = Command::new(program).args(words).output();
    let done = done.with_context(|| format!("{program} is missing: apt-get install iproute2"))?;
    if !done.status.success() {
        bail!("`{command}`: {}", String::from_utf8_lossy(&done.stderr).trim());
    }
    Ok(())
}
