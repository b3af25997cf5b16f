// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import java.io.IOException;
import java.net.URI;
import java.net.URISyntaxException;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.DelegateToFileSystem;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.InvalidPathException;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.RemoteIterator;

/**
 * {@link LarderFileSystem} for {@code FileContext}.
 *
 * <p>Name this class in {@code fs.AbstractFileSystem.SCHEME.impl}.
 */
public final class LarderFs extends DelegateToFileSystem {
    /** Called by Hadoop, through reflection. */
    LarderFs(URI uri, Configuration conf) throws IOException, URISyntaxException {
        // The superclass can't parse authorities such as zk@a:2181;b:2181, so it gets none.
        super(new URI(uri.getScheme() + ":///"), new LarderFileSystem(uri), conf, uri.getScheme(),
            false);
    }

    @Override
    public URI getUri() {
        return fsImpl.getUri();
    }

    @Override
    public void checkPath(Path path) {
        if (!path.isUriPathAbsolute() && path.toUri().getScheme() == null) {
            throw new InvalidPathException("relative paths not allowed: " + path);
        }
        if (!((LarderFileSystem) fsImpl).owns(path)) {
            throw new InvalidPathException("Wrong FS: " + path + ", expected: " + getUri());
        }
    }

    /** Keys may contain colons. */
    @Override
    public boolean isValidName(String name) {
        return super.isValidName(name.replace(':', '_'));
    }

    /** The superclass would delete the destination before the rename can be refused. */
    @Override
    @SuppressWarnings("deprecation")
    public void renameInternal(Path source, Path destination, boolean overwrite)
            throws IOException {
        ((LarderFileSystem) fsImpl).rename(
            source, destination, overwrite ? Options.Rename.OVERWRITE : Options.Rename.NONE);
    }

    @Override
    public RemoteIterator<FileStatus> listStatusIterator(Path path) throws IOException {
        return fsImpl.listStatusIterator(path);
    }

    @Override
    public RemoteIterator<LocatedFileStatus> listLocatedStatus(Path path) throws IOException {
        return fsImpl.listLocatedStatus(path);
    }
}
