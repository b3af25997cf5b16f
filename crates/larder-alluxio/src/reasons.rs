// SPDX-License-Identifier: Apache-2.0
//! Explains why a property was not imported, and what takes its place.

use crate::{mounts::SYNC_INTERVAL, site::ROOT_OPTION};

const UNUSED: &str = "no imported mount uses it";

/// Parts of property names, with the reason for the names that contain one. The first match wins.
const REASONS: &[(&[&str], &str)] = &[
    (
        &[SYNC_INTERVAL],
        "Larder revalidates after 60s; set freshness = \"immutable\" only where files never change",
    ),
    (&["table.root.ufs", "underfs.address"], "the mount table has another root, which was used"),
    (&["table.root.shared"], "access is granted by keys and policies; see `larder keys`"),
    (&[".mount.table."], "only the root is mounted from properties; pass the others with --mounts"),
    (&["writetype", "persist", "replication"], "Larder writes through to the store"),
    (&[".tls."], "Larder has TLS too; see docs/operations.md"),
    (&["audit"], "the [access_log] table records each request"),
    (&["alluxio.dora.", "membership", "etcd"], "nodes find each other through cluster.join"),
    (&["readtype"], "reads are cached; a [[rules]] table with cache = false exempts a path"),
    (&[".ttl"], "a [[rules]] table has a ttl, which expires cached data and never deletes files"),
    (&["keytab", "principal", "kerberos"], "set credentials_file and profile on the HDFS mount"),
    (&["hdfs.configuration"], "set HADOOP_CONF_DIR to the directory of these files"),
    (&["oauth2"], "set AZURE_TENANT_ID, AZURE_CLIENT_ID and AZURE_CLIENT_SECRET for Larder"),
    (&["s3.proxy."], "set HTTPS_PROXY or HTTP_PROXY for Larder"),
    (&[".security.", "inherit.acl"], "access is granted by keys and policies; see `larder keys`"),
    (
        &[".fuse.mount."],
        "the [fuse] table mounts the whole namespace; bind-mount a part of it, or read-only",
    ),
    (&[".fuse."], "see the settings of the [fuse] table"),
    (&[".client.cache."], "Larder has no cache in the client; run a node on that machine"),
    (
        &["dirs.path", "dirs.quota", "ramdisk.size", "memory.size", "store.dirs", "store.sizes"],
        "the worker does not use it, given its store type, number of levels and quotas",
    ),
    (
        &["tieredstore", "evictor", "allocator", "annotator", "page.store", "management.tier"],
        "Larder has one tier and its own eviction; [[rules]] set priorities, pins and quotas",
    ),
    (&["block.size"], "Larder caches pages of a fixed size"),
    (&["active.sync"], "Larder revalidates by freshness and by change notifications"),
    (&["journal", "zookeeper", "metastore", "backup"], "Larder has no master and no journal"),
    (&["alluxio.master."], "Larder has no master; nodes find each other through cluster.join"),
    (&["alluxio.job."], "jobs run on the nodes, without a service of their own"),
    (&["alluxio.proxy."], "every node serves the S3 API at s3.listen, without /api/v1/s3"),
    (&["metrics", ".web."], "the dashboard and the metrics are served at http.listen"),
    (&["alluxio.locality."], "set cluster.zone to keep traffic within a zone"),
    (&["logs.dir", "logger", "logserver"], "Larder logs to stderr; see the [log] table"),
    (&["accessKey", "secretKey", "AccessKey", ".key", "s3.endpoint", "s3.region", ".dns."], UNUSED),
    (&["alluxio.underfs."], "Larder has no such setting for a store, or no imported mount uses it"),
    (&["alluxio.user."], "it configures Alluxio's client, which Larder does not use"),
];

pub(crate) fn reason(key: &str) -> &'static str {
    let key = key.strip_prefix(ROOT_OPTION).unwrap_or(key);
    let found = REASONS.iter().find(|(parts, _)| parts.iter().any(|it| key.contains(it)));
    found.map_or("Larder has no equivalent", |(_, reason)| reason)
}
