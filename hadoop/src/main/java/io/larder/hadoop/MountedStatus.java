// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.EtagSource;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Path;

/** The status of a file in a mount, under the path by which the caller knows it. */
final class MountedStatus extends FileStatus implements EtagSource {
    private static final long serialVersionUID = 1L;

    /** S3A's own status, with which it opens the file without a request. Null if deserialized. */
    final transient FileStatus inner;
    /** The files that are located together with this one, or null. */
    transient BlockLocator.Page page;

    private final String mount;
    private final String etag;

    MountedStatus(FileStatus inner, Path path, String mount) {
        super(inner.getLen(), inner.isDirectory(), inner.getReplication(), inner.getBlockSize(),
            inner.getModificationTime(), inner.getAccessTime(), inner.getPermission(),
            inner.getOwner(), inner.getGroup(), null, path,
            inner.hasAcl(), inner.isEncrypted(), inner.isErasureCoded());
        this.inner = inner;
        this.mount = mount;
        etag = inner instanceof EtagSource ? ((EtagSource) inner).getEtag() : null;
    }

    @Override
    public String getEtag() {
        return etag;
    }

    /** Returns {@code /MOUNT/KEY}. */
    String larderPath() {
        return "/" + mount + inner.getPath().toUri().getPath();
    }

    /** Returns S3A's own status behind one of this package's, or null. */
    static FileStatus unwrap(FileStatus status) {
        if (status instanceof Located) {
            return ((Located) status).inner;
        }
        return status instanceof MountedStatus ? ((MountedStatus) status).inner : null;
    }

    /** A {@link MountedStatus} with block locations. */
    static final class Located extends LocatedFileStatus implements EtagSource {
        private static final long serialVersionUID = 1L;

        private final transient FileStatus inner;
        private final String etag;

        Located(MountedStatus status, BlockLocation[] locations) {
            super(status, locations);
            inner = status.inner;
            etag = status.etag;
        }

        @Override
        public String getEtag() {
            return etag;
        }
    }
}
