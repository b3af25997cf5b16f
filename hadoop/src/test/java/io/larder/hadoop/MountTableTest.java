// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.util.Arrays;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.Path;
import org.junit.jupiter.api.Test;

/** Which mount serves which path. */
class MountTableTest {
    private static MountTable table(String scheme, String... mounts) throws IOException {
        Configuration conf = new Configuration(false);
        for (int i = 0; i < mounts.length; i += 2) {
            conf.set(MountTable.PREFIX + mounts[i], mounts[i + 1]);
        }
        return new MountTable(scheme, conf);
    }

    private static String resolve(MountTable table, String path) {
        MountTable.MountPoint point = table.find(new Path(path));
        return point == null ? null : new Route(new Path(path), null, point).inner.toString();
    }

    @Test
    void theLongestMatchOfWholeNamesWins() throws IOException {
        MountTable table = table("alluxio", "top", "alluxio:///", "logs", "alluxio:///data/logs/");
        assertEquals("s3a://logs/a", resolve(table, "alluxio://m:19998/data/logs/a"));
        assertEquals("s3a://logs/", resolve(table, "alluxio:///data/logs"));
        assertEquals("s3a://top/data/logs2", resolve(table, "alluxio://ebj@m/data/logs2"));
        assertEquals("s3a://top/", resolve(table, "alluxio://m"));
        assertEquals("[data]", table.childrenWithMounts(new Path("alluxio://m/")).toString());
        assertEquals("[]", table.childrenWithMounts(new Path("alluxio:///data/logs")).toString());
    }

    @Test
    void aCommaSeparatesUrisButNotMasters() throws IOException {
        MountTable table = table("alluxio", "any", "alluxio:///x",
            "ha", "hdfs://nn/x,\n alluxio://m1:19998,m2:19998/x,alluxio://zk@a:1;b:1/x,");
        assertEquals("s3a://ha/f", resolve(table, "alluxio://m1:19998,m2:19998/x/f"));
        assertEquals("s3a://ha/f", resolve(table, "alluxio://zk@a:1;b:1/x/f"));
        assertEquals("s3a://any/f", resolve(table, "alluxio://nn/x/f"));
    }

    @Test
    void authoritiesMatchRegardlessOfCaseAndDefaultPort() throws IOException {
        MountTable table = table("hdfs", "w", "hdfs://NN:8020/w");
        assertEquals("s3a://w/f", resolve(table, "hdfs://nn/w/f"));
        assertNull(resolve(table, "hdfs://nn:9000/w/f"));
        assertNull(resolve(table, "hdfs://nn/tmp/f"));
    }

    @Test
    void mappingsArePercentEncodedAndPathsAreNot() throws IOException {
        MountTable table = table("gs", "m", "gs://b_1/a%20b%2Cc%25");
        assertEquals("s3a://m/d=1%3A2/x:y z", resolve(table, "gs://b_1/a b,c%/d=1%3A2/x:y z"));
    }

    @Test
    void unmappedPathsNameTheirMount() throws IOException {
        assertEquals("s3a://lake/a/b", resolve(table("larder"), "larder://lake/a/b"));
        assertEquals("s3a://lake/a", resolve(table("alluxio"), "alluxio://m:19998/lake/a"));
        assertNull(resolve(table("alluxio"), "alluxio://m:19998/"));
    }

    @Test
    void aBadMappingNamesItsProperty() {
        for (String uri : Arrays.asList("/data", "alluxio:///a b", "alluxio:a", "alluxio:///a#b",
                "larder://lake/", "alluxio:///taken/")) {
            IOException e = assertThrows(IOException.class,
                () -> table("alluxio", "bad", uri, "good", "alluxio:///taken"));
            assertTrue(e.getMessage().contains("fs.larder.mount.bad"), e.getMessage());
        }
    }
}
