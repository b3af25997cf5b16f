// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.nio.file.AccessDeniedException;
import org.apache.hadoop.fs.FileAlreadyExistsException;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.ParentNotDirectoryException;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathIOException;
import org.apache.hadoop.fs.PathIsNotEmptyDirectoryException;

/**
 * Where one path is served: a file system and the path's name there. It also translates that file
 * system's paths and exceptions back into the caller's scheme and authority.
 */
final class Route {
    /** The path as the caller knows it, qualified. */
    final Path outer;
    /** The path in {@link #fs}. */
    final Path inner;
    final FileSystem fs;
    /** Null if {@link #fs} is the scheme's own file system. */
    final MountTable.MountPoint point;

    /** An operation on the route's file system. */
    interface Call<T> {
        T apply(FileSystem fs, Path path) throws IOException;
    }

    /** An operation without a result. */
    interface Action {
        void apply(FileSystem fs, Path path) throws IOException;
    }

    /** Nothing serves the path. This is not "file not found", which may pass for an empty table. */
    static final class UnmappedException extends PathIOException {
        private static final long serialVersionUID = 1L;

        UnmappedException(Path path, String problem, Throwable cause) {
            super(path.toString(), problem, cause);
        }
    }

    Route(Path outer, FileSystem fs, MountTable.MountPoint point) {
        this.outer = outer;
        this.fs = fs;
        this.point = point;
        inner = point == null ? outer : new Path("s3a", point.mount,
            MountTable.asDirectory(outer.toUri()).substring(point.directory.length() - 1));
    }

    boolean isMounted() {
        return point != null;
    }

    Path mountPoint() {
        return withPath(outer, point.directory);
    }

    <T> T call(Call<T> call) throws IOException {
        try {
            return call.apply(fs, inner);
        } catch (IOException e) {
            throw outward(e);
        }
    }

    void run(Action action) throws IOException {
        call((target, path) -> {
            action.apply(target, path);
            return null;
        });
    }

    FileStatus outward(FileStatus status) {
        if (point == null) {
            return status;
        }
        Path path = withPath(outer, point.directory + status.getPath().toUri().getPath());
        return new MountedStatus(status, path, point.mount);
    }

    /**
     * Like {@link #outward(IOException)}, for a failed open. An open sends only a HEAD, whose reply
     * cannot tell a missing file from a missing mount, so this asks again.
     */
    IOException outwardOfOpen(IOException e) {
        if (point != null && e instanceof FileNotFoundException) {
            try {
                fs.getFileStatus(inner);
            } catch (IOException precise) {
                return outward(precise instanceof FileNotFoundException ? e : precise);
            }
        }
        return outward(e);
    }

    /** Renames the paths in the exceptions that users meet. Others keep their S3A paths. */
    IOException outward(IOException e) {
        if (point == null || e.getMessage() == null) {
            return e;
        }
        String root = mountPoint().toString().replaceAll("/$", "") + "/";
        String message = e.getMessage().replace("s3a://" + point.mount + "/", root);
        IOException renamed;
        if (e.getClass() == FileNotFoundException.class) {
            renamed = new FileNotFoundException(message);
        } else if (e.getClass() == FileAlreadyExistsException.class) {
            renamed = new FileAlreadyExistsException(message);
        } else if (e.getClass() == ParentNotDirectoryException.class) {
            renamed = new ParentNotDirectoryException(message);
        } else if (e.getClass() == PathIsNotEmptyDirectoryException.class) {
            renamed = new PathIsNotEmptyDirectoryException(outer.toString());
        } else if (e.getClass() == AccessDeniedException.class) {
            renamed = new AccessDeniedException(outer.toString(), null, message + "; check "
                + Settings.ACCESS_KEY + " or " + Settings.CREDENTIALS_FILE + ", the key's policy,"
                + " and for a write that the mount '" + point.mount + "' is writable");
        } else if (e.getClass().getSimpleName().equals("UnknownStoreException")) {
            return new UnmappedException(outer, "Larder has no mount '" + point.mount
                + "'; add it, or map the path with " + MountTable.PREFIX + "NAME", e);
        } else {
            return e;
        }
        renamed.initCause(e);
        return renamed;
    }

    /** Builds the path from its parts, since parsing would take a colon in a name for a scheme. */
    static Path withPath(Path like, String path) {
        return new Path(like.toUri().getScheme(), like.toUri().getAuthority(), path);
    }

    static Path child(Path parent, String name) {
        return withPath(parent, MountTable.asDirectory(parent.toUri()) + name);
    }
}
