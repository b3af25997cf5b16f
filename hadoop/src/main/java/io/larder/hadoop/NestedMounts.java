// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.fs.Path;

/**
 * The mounts inside the bucket that is Larder's whole namespace.
 *
 * <p>Larder resolves and lists those paths itself. But it sees a rename or a recursive delete only
 * as requests for single files, so the jar keeps these two from crossing a mount point.
 */
final class NestedMounts {
    static final String ROOT_BUCKET = "larder-root";

    private final Router router;
    /** Each begins and ends with a slash. */
    private final List<String> directories = new ArrayList<>();

    /** Asks Larder for the mount points, if the qualified path leads into that bucket. */
    NestedMounts(Router router, Path path) throws IOException {
        this.router = router;
        MountTable.MountPoint point = router.table.find(path);
        if (point == null || !point.mount.equals(ROOT_BUCKET)) {
            return;
        }
        String reply = SignedRequest.send(router.settings(), "POST", "/_larder/v1/info", "{}");
        try {
            for (Object text : (List<?>) ((Map<?, ?>) Json.parse(reply)).get("mount_points")) {
                directories.add((String) text);
            }
        } catch (RuntimeException e) {
            throw new IOException(
                "cannot read Larder's mount points; check " + Settings.ENDPOINT, e);
        }
        // Otherwise the bucket is an ordinary mount of that name.
        if (!directories.contains("/")) {
            directories.clear();
        }
    }

    /** Returns whether the path is a mount point or a directory above one. */
    boolean holdsMountPoint(Path path) throws IOException {
        String directory = directoryOf(path);
        return directories.stream().anyMatch(point -> point.startsWith(directory));
    }

    /** Returns whether the path is a directory above a mount point. */
    boolean hasMountsBelow(Path path) throws IOException {
        String directory = directoryOf(path);
        return directories.stream()
            .anyMatch(point -> point.startsWith(directory) && !point.equals(directory));
    }

    /** Returns the innermost mount point at or above the path. */
    String mountPointOf(Path path) throws IOException {
        String directory = directoryOf(path);
        return directories.stream().filter(directory::startsWith).max(String::compareTo).orElse("");
    }

    private String directoryOf(Path path) throws IOException {
        return directories.isEmpty() ? ""
            : MountTable.asDirectory(router.route(path).inner.toUri());
    }
}
