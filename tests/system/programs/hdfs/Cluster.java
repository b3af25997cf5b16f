// SPDX-License-Identifier: Apache-2.0
// HDFS with two NameNodes: `Cluster.java DIRECTORY [kerberos]`. It writes its settings there, prints
// the web addresses, and then obeys lines of its input until that ends.

import java.io.*;
import java.nio.file.Files;
import java.util.Scanner;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.*;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.hdfs.*;
import org.apache.hadoop.hdfs.server.namenode.NameNodeAdapter;
import org.apache.hadoop.hdfs.server.namenode.ha.HATestUtil;
import org.apache.hadoop.minikdc.MiniKdc;
import org.apache.hadoop.security.*;

public class Cluster {
    public static void main(String[] arguments) throws Exception {
        var said = System.out;
        System.setOut(new PrintStream(new File(arguments[0], "hadoop.log")));
        var home = new File(arguments[0]);
        var told = new Configuration(false);
        if (arguments.length > 1) secure(home, told);
        var settings = new HdfsConfiguration();
        told.forEach(it -> settings.set(it.getKey(), it.getValue()));
        settings.set("dfs.checksum.combine.mode", "COMPOSITE_CRC");
        settings.set("dfs.blocksize", "16m");
        settings.set("dfs.ls.limit", "5");
        settings.set("dfs.client.failover.proxy.provider.minidfs-ns",
            "org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider");
        UserGroupInformation.setConfiguration(settings);
        var cluster = new MiniDFSCluster.Builder(settings, new File(home, "data"))
            .nnTopology(MiniDFSNNTopology.simpleHATopology()).build();
        // The DataNode answers WebHDFS as a client of the nameservice.
        HATestUtil.setFailoverConfigurations(cluster, cluster.getDataNodes().get(0).getConf(), "minidfs-ns");
        cluster.transitionToActive(0);
        var files = cluster.getFileSystem(0);
        for (var name : "/lake /web /suite /kept".split(" ")) files.mkdirs(new Path(name));
        told.set("dfs.ha.namenodes.both", "0,1");
        var addresses = "";
        for (int at = 0; at < 2; at++) {
            told.set("dfs.namenode.rpc-address.both." + at, "localhost:" + cluster.getNameNodePort(at));
            addresses += " http://127.0.0.1:" + cluster.getNameNode(at).getHttpAddress().getPort();
        }
        try (var file = new FileOutputStream(new File(home, "core-site.xml"))) { told.writeXml(file); }
        said.println("done" + addresses);
        FSDataOutputStream open = null;
        var answer = "";
        for (var input = new Scanner(System.in); input.hasNext(); said.println("done " + answer)) {
            answer = "";
            switch (input.next()) {
                case "mode" -> answer = files.getFileStatus(new Path(input.next())).getPermission().toOctal() + "";
                case "acl" -> files.modifyAclEntries(new Path(input.next()), AclEntry.parseAclSpec(input.next(), true));
                case "put" -> put(files, input.next(), new Path(input.next()));
                case "tokens" -> answer = cluster.getNamesystem(0).getCurrentTokensCount() + "";
                case "fetchdt" -> fetchTokens(files, home);
                case "revoke" -> {
                    var secrets = NameNodeAdapter.getDtSecretManager(cluster.getNamesystem(0));
                    secrets.stopThreads();
                    secrets.reset();
                    secrets.startThreads();
                }
                case "begin" -> { open = files.create(new Path("/kept/f")); open.writeBytes("half"); open.hflush(); }
                case "close" -> { open.writeBytes(" and half"); open.close(); }
                case "snapshot" -> { files.allowSnapshot(new Path("/kept")); files.createSnapshot(new Path("/kept"), "s"); }
                default -> { cluster.shutdownNameNode(0); cluster.transitionToActive(1); }
            }
        }
        Runtime.getRuntime().halt(0);
    }

    // What `hdfs dfs -mkdir -p` and `-put` do with this umask.
    static void put(DistributedFileSystem files, String umask, Path file) throws Exception {
        var settings = new Configuration(files.getConf());
        settings.set("fs.permissions.umask-mode", umask);
        try (var client = org.apache.hadoop.fs.FileSystem.newInstance(files.getUri(), settings)) {
            client.mkdirs(file.getParent());
            client.create(file).close();
        }
    }

    // What `hdfs fetchdt` and `hadoop dtutil get` write: the files WRITABLE and PROTOBUF.
    static void fetchTokens(DistributedFileSystem files, File home) throws Exception {
        var tokens = new Credentials();
        files.addDelegationTokens("hdfs", tokens);
        for (var format : Credentials.SerializedFormat.values()) {
            try (var file = new DataOutputStream(new FileOutputStream(new File(home, format.name())))) {
                tokens.writeTokenStorageToStream(file, format);
            }
        }
    }

    static void secure(File home, Configuration told) throws Exception {
        var kdc = new MiniKdc(MiniKdc.createConf(), home);
        kdc.start();
        var keytab = new File(home, "keytab");
        kdc.createPrincipal(keytab, "hdfs/localhost", "HTTP/localhost");
        kdc.createPrincipal(new File(home, "alice.keytab"), "alice");
        told.set("hadoop.http.filter.initializers", AuthenticationFilterInitializer.class.getName());
        told.set("hadoop.http.authentication.type", "kerberos");
        told.set("hadoop.http.authentication.kerberos.principal", "HTTP/localhost@" + kdc.getRealm());
        told.set("hadoop.http.authentication.kerberos.keytab", keytab.getPath());
        told.set("hadoop.http.authentication.signature.secret.file",
            Files.writeString(home.toPath().resolve("secret"), "signs cookies").toString());
        // Seconds, so that cookies expire during a test.
        told.set("hadoop.http.authentication.token.validity", "2");
        told.set("dfs.web.authentication.kerberos.principal", "HTTP/localhost@" + kdc.getRealm());
        told.set("dfs.web.authentication.kerberos.keytab", keytab.getPath());
        told.set("hadoop.proxyuser.hdfs.hosts", "*");
        told.set("hadoop.proxyuser.hdfs.users", "*");
        for (var node : "namenode datanode".split(" ")) {
            told.set("dfs." + node + ".kerberos.principal", "hdfs/localhost@" + kdc.getRealm());
            told.set("dfs." + node + ".keytab.file", keytab.getPath());
        }
        told.set("hadoop.security.authentication", "kerberos");
        told.set("hadoop.rpc.protection", "privacy");
        told.set("dfs.block.access.token.enable", "true");
        told.set("dfs.encrypt.data.transfer", "true");
        told.set("dfs.encrypt.data.transfer.cipher.suites", "AES/CTR/NoPadding");
        told.set("ignore.secure.ports.for.testing", "true");
    }
}
