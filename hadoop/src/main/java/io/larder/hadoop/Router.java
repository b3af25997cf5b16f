// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import java.io.Closeable;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.net.URI;
import java.security.PrivilegedExceptionAction;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathIOException;
import org.apache.hadoop.fs.UnsupportedFileSystemException;
import org.apache.hadoop.io.IOUtils;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.util.ReflectionUtils;

/**
 * Finds the {@link Route} of a path, and owns the file systems behind the routes.
 *
 * <p>They start at their first use. A job that touches no mount therefore needs neither Larder nor
 * its credentials, and a job that touches only mounts needs no connector for the scheme.
 */
final class Router implements Closeable {
    static final String FALLBACK = "fs.larder.fallback.";

    final MountTable table;

    private final URI uri;
    private final Configuration conf;
    private final UserGroupInformation user;
    private final Map<String, S3APool.Client> clients = new ConcurrentHashMap<>();
    private volatile FileSystem fallback;
    private volatile boolean closed;
    private Settings settings;
    private boolean readingSettings;

    Router(URI uri, Configuration conf) throws IOException {
        this.uri = uri;
        this.conf = conf;
        table = new MountTable(uri.getScheme(), conf);
        user = UserGroupInformation.getCurrentUser();
    }

    /** Routes a qualified path. */
    Route route(Path path) throws IOException {
        checkOpen();
        if (MountTable.asDirectory(path.toUri()).contains("/../")) {
            throw new PathIOException(path.toString(), "the path leads above the root");
        }
        MountTable.MountPoint point = table.find(path);
        if (point != null) {
            S3APool.Client client = clients.get(point.mount);
            return new Route(path, client != null ? client.fs : connect(path, point.mount), point);
        }
        if (table.isVirtual()) {
            throw new Route.UnmappedException(path, "the path is in no mount; use "
                + "larder://MOUNT/KEY, or map it with " + MountTable.PREFIX + "NAME", null);
        }
        return new Route(path, fallback(), null);
    }

    synchronized Settings settings() throws IOException {
        if (readingSettings) {
            throw new IOException("cannot read Larder's credentials from a key store that is"
                + " itself in a Larder mount; move the key store");
        }
        if (settings == null) {
            readingSettings = true;
            try {
                settings = asUser(() -> new Settings(conf));
            } finally {
                readingSettings = false;
            }
        }
        return settings;
    }

    /** Returns the file system that would serve the scheme without this jar. */
    FileSystem fallback() throws IOException {
        if (fallback == null) {
            synchronized (this) {
                checkOpen();
                if (fallback == null) {
                    fallback = asUser(this::startFallback);
                }
            }
        }
        return fallback;
    }

    @Override
    public synchronized void close() throws IOException {
        closed = true;
        FileSystem own = fallback;
        fallback = null;
        clients.values().forEach(IOUtils::closeStream);
        clients.clear();
        if (own != null) {
            own.close();
        }
    }

    private synchronized FileSystem connect(Path path, String mount) throws IOException {
        checkOpen();
        if (!S3APool.isAddressable(mount)) {
            throw new Route.UnmappedException(path, "S3A cannot address a mount named '" + mount
                + "'; use a mount name of a-z, 0-9 and '-', and map the path with "
                + MountTable.PREFIX + "NAME", null);
        }
        if (!clients.containsKey(mount)) {
            clients.put(mount, asUser(() -> S3APool.acquire(mount, settings())));
        }
        return clients.get(mount).fs;
    }

    private FileSystem startFallback() throws IOException {
        String scheme = uri.getScheme();
        String problem = "cannot serve the unmapped paths of " + uri + ": ";
        String remedy = "; add the scheme's connector to the class path, or name its class in "
            + FALLBACK + scheme;
        String name = conf.getTrimmed(FALLBACK + scheme,
            Settings.hadoopDefaults().get("fs." + scheme + ".impl"));
        FileSystem fs;
        try {
            Class<? extends FileSystem> type = name == null
                ? FileSystem.getFileSystemClass(scheme, null)
                : conf.getClassByName(name).asSubclass(FileSystem.class);
            if (type == LarderFileSystem.class) {
                throw new UnsupportedFileSystemException("Larder cannot be its own fallback");
            }
            fs = ReflectionUtils.newInstance(type, conf);
        } catch (ClassNotFoundException | NoClassDefFoundError | UnsupportedFileSystemException e) {
            throw new UnsupportedFileSystemException(problem + e.getMessage() + remedy);
        }
        fs.initialize(uri, conf);
        return fs;
    }

    /** Runs as the user whose file system this is, whoever happens to use it first. */
    private <T> T asUser(PrivilegedExceptionAction<T> action) throws IOException {
        try {
            return user.doAs(action);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new InterruptedIOException("interrupted while opening " + uri);
        }
    }

    private void checkOpen() throws IOException {
        if (closed) {
            throw new IOException(uri + ": the file system is closed");
        }
    }
}
