// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import java.io.Closeable;
import java.io.IOException;
import java.net.URI;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.util.ReflectionUtils;

/**
 * The S3A clients of this process, shared by all file systems with the same user and settings.
 *
 * <p>Hadoop's own cache can't hold them: it would hand Larder's client for the mount {@code lake}
 * to whoever opens the real {@code s3a://lake}. Sharing matters because {@code FileContext} makes
 * a file system for each instance and never closes it.
 */
final class S3APool {
    private static final String S3A_CLASS = "org.apache.hadoop.fs.s3a.S3AFileSystem";
    private static final Map<List<Object>, Client> CLIENTS = new HashMap<>();

    private S3APool() {
    }

    /** A reference-counted client. Each {@link #acquire} needs one {@link #close}. */
    static final class Client implements Closeable {
        final FileSystem fs;
        private final List<Object> key;
        private int references;

        private Client(List<Object> key, FileSystem fs) {
            this.key = key;
            this.fs = fs;
        }

        @Override
        public void close() throws IOException {
            synchronized (CLIENTS) {
                if (--references > 0) {
                    return;
                }
                CLIENTS.remove(key);
            }
            fs.close();
        }
    }

    static Client acquire(String mount, Settings settings) throws IOException {
        String user = UserGroupInformation.getCurrentUser().getUserName();
        List<Object> key = Arrays.asList(user, mount, settings.s3a);
        synchronized (CLIENTS) {
            Client client = CLIENTS.get(key);
            if (client == null) {
                client = new Client(key, connect(mount, settings.s3aConfiguration()));
                CLIENTS.put(key, client);
            }
            client.references++;
            return client;
        }
    }

    /** Returns whether S3A can address the mount: it takes the bucket from a URI's host. */
    static boolean isAddressable(String mount) {
        return mount.matches("[a-z0-9][a-z0-9.-]{0,62}")
            && URI.create("s3a://" + mount).getHost() != null;
    }

    private static FileSystem connect(String mount, Configuration conf) throws IOException {
        try {
            Class<? extends FileSystem> s3a =
                conf.getClassByName(S3A_CLASS).asSubclass(FileSystem.class);
            FileSystem fs = ReflectionUtils.newInstance(s3a, conf);
            fs.initialize(URI.create("s3a://" + mount + "/"), conf);
            return fs;
        } catch (ClassNotFoundException | NoClassDefFoundError e) {
            throw new IOException("cannot load S3A (" + e + "); add hadoop-aws of your Hadoop"
                + " version and its AWS SDK to the class path", e);
        }
    }
}
