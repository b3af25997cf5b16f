// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.util.Arrays;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.ContentSummary;
import org.apache.hadoop.fs.FileAlreadyExistsException;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FilterFileSystem;
import org.apache.hadoop.fs.FsStatus;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathFilter;
import org.apache.hadoop.fs.PathIOException;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.UnsupportedFileSystemException;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.security.token.DelegationTokenIssuer;

/**
 * Serves {@code larder://}, {@code alluxio://} and mapped URIs of other schemes through Larder.
 *
 * <p>Name this class in {@code fs.SCHEME.impl}, and use it through {@link FileSystem}.
 */
public final class LarderFileSystem extends ForwardingFileSystem {
    private URI uri;
    private Router router;
    private BlockLocator locator;
    private Listings listings;
    private volatile Path workingDirectory;

    /** Called by Hadoop, which then calls {@link #initialize}. */
    public LarderFileSystem() {
    }

    /** Creates a file system that keeps this URI, whichever {@link #initialize} is given. */
    LarderFileSystem(URI uri) {
        this.uri = uri;
    }

    @Override
    public void initialize(URI given, Configuration conf) throws IOException {
        URI name = uri == null ? given : uri;
        super.initialize(name, conf);
        setConf(conf);
        String authority = name.getRawAuthority();
        uri = URI.create(name.getScheme() + "://" + (authority == null ? "/" : authority));
        router = new Router(uri, conf);
        locator = new BlockLocator(router);
        listings = new Listings(router, locator);
        workingDirectory = getHomeDirectory();
    }

    @Override
    public String getScheme() {
        return uri == null ? MountTable.LARDER : uri.getScheme();
    }

    @Override
    public URI getUri() {
        return uri;
    }

    @Override
    public Path getWorkingDirectory() {
        return workingDirectory;
    }

    @Override
    public void setWorkingDirectory(Path path) {
        workingDirectory = makeQualified(path);
    }

    @Override
    protected void checkPath(Path path) {
        if (!owns(path)) {
            throw new IllegalArgumentException("Wrong FS: " + path + ", expected: " + uri);
        }
    }

    /** Any Alluxio authority is accepted, since one table may have locations with several. */
    boolean owns(Path path) {
        String scheme = path.toUri().getScheme();
        String authority = path.toUri().getAuthority();
        return (scheme == null || scheme.equalsIgnoreCase(uri.getScheme()))
            && (authority == null || MountTable.ALLUXIO.equalsIgnoreCase(scheme)
                || router.table.isSameAuthority(authority, uri.getAuthority()));
    }

    @Override
    Route route(Path path) throws IOException {
        return router.route(makeQualified(path));
    }

    @Override
    Route routeNewFile(Path path) throws IOException {
        if (holdsMountPoint(makeQualified(path))) {
            throw new FileAlreadyExistsException(makeQualified(path) + " is a directory");
        }
        return route(path);
    }

    @Override
    ExclusiveWrite exclusiveWrite(Route target, boolean overwrite) throws IOException {
        return new ExclusiveWrite(target, overwrite, router.settings());
    }

    @Override
    public FileStatus getFileStatus(Path path) throws IOException {
        return listings.status(makeQualified(path));
    }

    @Override
    public FileStatus[] listStatus(Path path) throws IOException {
        return listings.list(makeQualified(path)).toArray(new FileStatus[0]);
    }

    @Override
    public RemoteIterator<FileStatus> listStatusIterator(Path path) throws IOException {
        return listings.iterate(makeQualified(path));
    }

    @Override
    protected RemoteIterator<LocatedFileStatus> listLocatedStatus(Path path, PathFilter filter)
            throws IOException {
        if (!hasMountsBelow(path) && !route(path).isMounted()) {
            return new ProtectedCalls(router.fallback()).list(makeQualified(path), filter);
        }
        return listings.locate(listStatusIterator(path), filter);
    }

    @Override
    public RemoteIterator<LocatedFileStatus> listFiles(Path path, boolean recursive)
            throws IOException {
        if (hasMountsBelow(path)) {
            return super.listFiles(path, recursive);
        }
        Route route = route(path);
        RemoteIterator<LocatedFileStatus> files =
            route.call((fs, inner) -> fs.listFiles(inner, recursive));
        return route.isMounted()
            ? listings.locate(listings.outward(route, files), any -> true) : files;
    }

    @Override
    public ContentSummary getContentSummary(Path path) throws IOException {
        return hasMountsBelow(path)
            ? super.getContentSummary(path) : route(path).call(FileSystem::getContentSummary);
    }

    @Override
    public BlockLocation[] getFileBlockLocations(FileStatus file, long start, long length)
            throws IOException {
        if (file == null) {
            return null;
        }
        if (file instanceof MountedStatus && MountedStatus.unwrap(file) != null) {
            return locator.locate((MountedStatus) file, start, length);
        }
        if (hasMountsBelow(file.getPath())) {
            return new BlockLocation[0];
        }
        Route route = route(file.getPath());
        if (!route.isMounted()) {
            return route.fs.getFileBlockLocations(file, start, length);
        }
        FileStatus inner = new FileStatus(file.getLen(), file.isDirectory(), 1, 0, 0, route.inner);
        return locator.locate((MountedStatus) route.outward(inner), start, length);
    }

    @Override
    public boolean mkdirs(Path path, FsPermission permission) throws IOException {
        return hasMountsBelow(path)
            || route(path).call((fs, inner) -> fs.mkdirs(inner, permission));
    }

    @Override
    public boolean delete(Path path, boolean recursive) throws IOException {
        Path qualified = makeQualified(path);
        // S3A has its own rules for the root of a file system, and deletes nothing there.
        NestedMounts nested = new NestedMounts(router, qualified);
        if (hasMountsBelow(path) || nested.hasMountsBelow(qualified) || !qualified.isRoot()
                && (holdsMountPoint(qualified) || nested.holdsMountPoint(qualified))) {
            throw new PathIOException(qualified.toString(), "cannot delete a Larder mount point"
                + " or a directory that contains one; delete the entries inside it instead");
        }
        Route route = route(path);
        boolean isDeleted = route.call((fs, inner) -> fs.delete(inner, recursive));
        if (isDeleted && recursive && route.isMounted() && !route.inner.isRoot()) {
            route.run(Renames::deleteEmptyTree);
        }
        return isDeleted;
    }

    @Override
    public boolean rename(Path source, Path destination) throws IOException {
        Path target = makeQualified(destination);
        NestedMounts nested = new NestedMounts(router, target);
        if (holdsMountPoint(target) || nested.holdsMountPoint(target)) {
            // It is a directory, so the source moves into it.
            target = Route.child(target, makeQualified(source).getName());
        }
        Route to = checkRename(source, target, nested);
        Route from = route(source);
        Route.Call<Boolean> rename = (fs, inner) -> fs.rename(inner, to.inner);
        if (!to.isMounted()) {
            return from.call(rename);
        }
        // Only S3A finds out whether the target is a directory, so both names are guarded.
        Route inside = route(Route.child(target, from.outer.getName()));
        return Renames.run(from, rename, exclusiveWrite(inside, false), exclusiveWrite(to, false));
    }

    @Override
    @Deprecated
    protected void rename(Path source, Path destination, Options.Rename... options)
            throws IOException {
        // Checks first, because an overwriting rename begins by deleting the destination.
        Route to = checkRename(source, destination,
            new NestedMounts(router, makeQualified(destination)));
        Route from = route(source);
        Route.Call<Boolean> rename = (fs, inner) -> {
            new ProtectedCalls(fs).move(inner, to.inner, options);
            return true;
        };
        if (!to.isMounted()) {
            from.call(rename);
        } else if (MountTable.asDirectory(to.inner.toUri())
                .startsWith(MountTable.asDirectory(from.inner.toUri()))) {
            throw new FileAlreadyExistsException(
                "cannot rename " + from.outer + " to itself or into itself: " + to.outer);
        } else {
            boolean overwrite = Arrays.asList(options).contains(Options.Rename.OVERWRITE);
            Renames.run(from, rename, exclusiveWrite(to, overwrite));
        }
    }

    /** Returns the destination's route, if one file system can do the rename. */
    private Route checkRename(Path source, Path destination, NestedMounts nested)
            throws IOException {
        String problem = "cannot rename to " + makeQualified(destination) + ": ";
        for (Path path : Arrays.asList(makeQualified(source), makeQualified(destination))) {
            if (holdsMountPoint(path) || nested.holdsMountPoint(path)) {
                throw new PathIOException(makeQualified(source).toString(), problem + path
                    + " is a Larder mount point or contains one; move the entries inside it");
            }
        }
        Route to = route(destination);
        if (route(source).fs != to.fs
                || !nested.mountPointOf(makeQualified(source))
                    .equals(nested.mountPointOf(to.outer))) {
            throw new PathIOException(makeQualified(source).toString(), problem
                + "the paths are not in the same Larder mount; copy and then delete instead");
        }
        return to;
    }

    @Override
    public void concat(Path target, Path[] sources) throws IOException {
        Route route = route(target);
        Path[] inner = new Path[sources.length];
        for (int i = 0; i < inner.length; i++) {
            inner[i] = route(sources[i]).inner;
            if (route(sources[i]).fs != route.fs) {
                throw new PathIOException(sources[i].toString(),
                    "cannot concatenate to " + target + ": the paths are not in the same mount");
            }
        }
        route.run((fs, path) -> fs.concat(path, inner));
    }

    @Override
    public void copyFromLocalFile(boolean deleteSource, boolean overwrite, Path source,
            Path destination) throws IOException {
        // Hadoop's own copy goes through create, which is exclusive.
        if (holdsMountPoint(makeQualified(destination))
                || !overwrite && route(destination).isMounted()) {
            super.copyFromLocalFile(deleteSource, overwrite, source, destination);
        } else {
            route(destination).run((fs, inner) ->
                fs.copyFromLocalFile(deleteSource, overwrite, source, inner));
        }
    }

    @Override
    public void access(Path path, FsAction mode) throws IOException {
        if (!hasMountsBelow(path)) {
            route(path).run((fs, inner) -> fs.access(inner, mode));
        }
    }

    @Override
    public FsStatus getStatus(Path path) throws IOException {
        return router.table.isVirtual() ? super.getStatus(path)
            : route(path == null ? new Path("/") : path).call(FileSystem::getStatus);
    }

    /** Each mount has its own trash, because nothing can be renamed out of it. */
    @Override
    public Path getTrashRoot(Path path) {
        Path qualified = makeQualified(path);
        MountTable.MountPoint point = router.table.find(qualified);
        if (point == null) {
            return callOr(path, FileSystem::getTrashRoot, super.getTrashRoot(path));
        }
        String directory = point.directory;
        try {
            directory += new NestedMounts(router, qualified).mountPointOf(qualified)
                .replaceFirst("^/", "");
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
        if (directory.equals("/")) {
            return super.getTrashRoot(path);
        }
        // A hidden name, since the mount may be a table.
        return Route.withPath(qualified,
            directory + TRASH_PREFIX + "/" + getHomeDirectory().getName());
    }

    @Override
    public boolean hasPathCapability(Path path, String capability) throws IOException {
        if (capability.equals("fs.capability.virtual.block.locations")) {
            return false;
        }
        if (hasMountsBelow(path) && router.table.isVirtual()) {
            return super.hasPathCapability(path, capability);
        }
        return route(path).call((fs, inner) -> fs.hasPathCapability(inner, capability));
    }

    /** Larder issues no tokens, and an Alluxio authority may name a host that is gone. */
    @Override
    public String getCanonicalServiceName() {
        return null;
    }

    /** Tasks need the tokens of the scheme's own file system for the unmapped paths. */
    @Override
    public DelegationTokenIssuer[] getAdditionalTokenIssuers() throws IOException {
        if (router.table.find(makeQualified(new Path("/"))) != null || router.table.isVirtual()) {
            return null;
        }
        try {
            return new DelegationTokenIssuer[] {router.fallback()};
        } catch (UnsupportedFileSystemException e) {
            return null;
        }
    }

    @Override
    public void close() throws IOException {
        try {
            // This deletes the paths of deleteOnExit, for which it needs the router.
            super.close();
        } finally {
            if (router != null) {
                router.close();
            }
        }
    }

    private boolean hasMountsBelow(Path path) {
        return listings.hasMountsBelow(makeQualified(path));
    }

    /** Returns whether the qualified path is a mount point or a directory above one. */
    private boolean holdsMountPoint(Path path) {
        MountTable.MountPoint point = router.table.find(path);
        return hasMountsBelow(path)
            || point != null && point.directory.equals(MountTable.asDirectory(path.toUri()));
    }

    /** Reaches protected methods of another file system, such as the atomic rename of HDFS. */
    private static final class ProtectedCalls extends FilterFileSystem {
        ProtectedCalls(FileSystem fs) {
            super(fs);
        }

        void move(Path source, Path destination, Options.Rename... options) throws IOException {
            rename(source, destination, options);
        }

        RemoteIterator<LocatedFileStatus> list(Path path, PathFilter filter) throws IOException {
            return listLocatedStatus(path, filter);
        }
    }
}
