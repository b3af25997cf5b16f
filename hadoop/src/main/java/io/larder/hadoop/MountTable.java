// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import java.io.IOException;
import java.net.URI;
import java.net.URISyntaxException;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Objects;
import java.util.Set;
import java.util.TreeSet;
import java.util.regex.Pattern;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.Path;

/**
 * The mount points of one URI scheme: which Larder mount serves which path. It does no I/O.
 *
 * <p>All paths given to it are qualified.
 */
final class MountTable {
    static final String PREFIX = "fs.larder.mount.";
    static final String LARDER = "larder";
    static final String ALLUXIO = "alluxio";

    /** Only a comma before a scheme separates URIs, since an authority may contain commas too. */
    private static final Pattern SEPARATOR =
        Pattern.compile("\\s*,[\\s,]*(?=[a-zA-Z][a-zA-Z0-9+.-]*:/|$)");

    private final String scheme;
    private final List<MountPoint> points = new ArrayList<>();

    /** The place at which a mount's root appears. */
    static final class MountPoint {
        final String mount;
        /** Null stands for any authority. */
        final String authority;
        /** Decoded, and ends with a slash. */
        final String directory;

        MountPoint(String mount, String authority, String directory) {
            this.mount = mount;
            this.authority = authority;
            this.directory = directory;
        }

        /** The longer path wins, and then the one that names an authority. */
        private int rank() {
            return 2 * directory.length() + (authority == null ? 0 : 1);
        }
    }

    MountTable(String scheme, Configuration conf) throws IOException {
        this.scheme = scheme.toLowerCase(Locale.ROOT);
        for (String mount : new TreeSet<>(conf.getPropsWithPrefix(PREFIX).keySet())) {
            for (String text : SEPARATOR.split(conf.getTrimmed(PREFIX + mount, ""))) {
                if (!text.isEmpty()) {
                    add(mount, parse(mount, text));
                }
            }
        }
    }

    /** Returns whether the scheme has no file system of its own for unmapped paths. */
    boolean isVirtual() {
        return scheme.equals(LARDER) || scheme.equals(ALLUXIO);
    }

    /** Returns the mount point that serves the path, or null. */
    MountPoint find(Path path) {
        String authority = path.toUri().getAuthority();
        String directory = asDirectory(path.toUri());
        MountPoint best = null;
        for (MountPoint point : points) {
            boolean covers = applies(point, authority) && directory.startsWith(point.directory);
            if (covers && (best == null || point.rank() > best.rank())) {
                best = point;
            }
        }
        if (best == null && scheme.equals(LARDER) && authority != null) {
            return new MountPoint(authority, authority, "/");
        }
        if (best == null && scheme.equals(ALLUXIO) && !directory.equals("/")) {
            String mount = directory.substring(1, directory.indexOf('/', 1));
            return new MountPoint(mount, null, "/" + mount + "/");
        }
        return best;
    }

    /** Returns whether a setting maps the path, as opposed to its naming a mount. */
    boolean isMapped(Path path) {
        return points.contains(find(path));
    }

    /** Returns the names of the path's children that are mount points or lead to one. */
    Set<String> childrenWithMounts(Path path) {
        String directory = asDirectory(path.toUri());
        Set<String> names = new TreeSet<>();
        for (MountPoint point : points) {
            if (point.directory.length() > directory.length()
                    && point.directory.startsWith(directory)
                    && applies(point, path.toUri().getAuthority())) {
                int end = point.directory.indexOf('/', directory.length());
                names.add(point.directory.substring(directory.length(), end));
            }
        }
        return names;
    }

    /** Compares authorities regardless of case and of the scheme's default port. */
    boolean isSameAuthority(String first, String second) {
        return Objects.equals(canonical(first), canonical(second));
    }

    static String asDirectory(URI uri) {
        return uri.getPath().endsWith("/") ? uri.getPath() : uri.getPath() + "/";
    }

    private boolean applies(MountPoint point, String authority) {
        return point.authority == null || isSameAuthority(point.authority, authority);
    }

    private String canonical(String authority) {
        if (authority == null) {
            return null;
        }
        String port = scheme.equals(ALLUXIO) ? ":19998" : scheme.equals("hdfs") ? ":8020" : "";
        int end = authority.length() - (authority.endsWith(port) ? port.length() : 0);
        return authority.substring(0, end).toLowerCase(Locale.ROOT);
    }

    private void add(String mount, URI uri) throws IOException {
        if (!scheme.equalsIgnoreCase(uri.getScheme())) {
            return;
        }
        String directory = asDirectory(uri).replaceAll("/+", "/");
        for (MountPoint other : points) {
            if (other.directory.equals(directory) && !other.mount.equals(mount)
                    && isSameAuthority(other.authority, uri.getAuthority())) {
                throw new IOException(PREFIX + other.mount + " and " + PREFIX + mount
                    + " both name " + uri + "; remove it from one of them");
            }
        }
        points.add(new MountPoint(mount, uri.getAuthority(), directory));
    }

    private static URI parse(String mount, String text) throws IOException {
        String problem = PREFIX + mount + ": cannot map '" + text + "': ";
        URI uri;
        try {
            uri = new URI(text.endsWith("://") ? text + "/" : text).normalize();
        } catch (URISyntaxException e) {
            throw new IOException(problem + e.getReason() + "; percent-encode the URI", e);
        }
        if (uri.getScheme() == null || uri.isOpaque()) {
            throw new IOException(problem + "it is not an absolute URI such as alluxio:///data");
        }
        if (uri.getQuery() != null || uri.getFragment() != null) {
            throw new IOException(problem + "it has a query or fragment; percent-encode ? and #");
        }
        if (LARDER.equalsIgnoreCase(uri.getScheme())) {
            throw new IOException(problem + "larder:// URIs need no mapping; remove it");
        }
        return uri;
    }
}
