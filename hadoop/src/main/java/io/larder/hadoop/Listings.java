// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.nio.file.AccessDeniedException;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Deque;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.NoSuchElementException;
import java.util.Set;
import java.util.TreeMap;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathFilter;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.UnsupportedFileSystemException;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.security.UserGroupInformation;

/** Lists directories: a route's entries under the caller's paths, merged with mount points. */
final class Listings {
    private static final Pattern BUCKET = Pattern.compile("<Name>([^<]+)</Name>");

    private final Router router;
    private final BlockLocator locator;

    Listings(Router router, BlockLocator locator) {
        this.router = router;
        this.locator = locator;
    }

    /** Returns whether a listing of the qualified path has entries that its route lacks. */
    boolean hasMountsBelow(Path path) {
        return listsAllMounts(path) || !router.table.childrenWithMounts(path).isEmpty();
    }

    FileStatus status(Path path) throws IOException {
        boolean hasMounts = hasMountsBelow(path);
        try {
            Route route = router.route(path);
            FileStatus status = route.outward(route.call(FileSystem::getFileStatus));
            return hasMounts && !status.isDirectory() ? directory(path) : status;
        } catch (IOException e) {
            if (hasMounts && isAbsent(path, e)) {
                return directory(path);
            }
            throw e;
        }
    }

    List<FileStatus> list(Path path) throws IOException {
        List<FileStatus> entries = hasMountsBelow(path) ? merge(path) : listRoute(path);
        locator.paginate(entries);
        return entries;
    }

    RemoteIterator<FileStatus> iterate(Path path) throws IOException {
        if (hasMountsBelow(path)) {
            Iterator<FileStatus> entries = list(path).iterator();
            return batches(() -> entries.hasNext()
                ? Collections.singletonList(entries.next()) : Collections.emptyList());
        }
        Route route = router.route(path);
        return outward(route, route.call(FileSystem::listStatusIterator));
    }

    /** Translates a route's listing, a page at a time. */
    RemoteIterator<FileStatus> outward(Route route, RemoteIterator<? extends FileStatus> inner) {
        return batches(() -> route.call((fs, path) -> {
            List<FileStatus> page = new ArrayList<>();
            while (page.size() < BlockLocator.PAGE_FILES && inner.hasNext()) {
                page.add(route.outward(inner.next()));
            }
            locator.paginate(page);
            return page;
        }));
    }

    /** Adds block locations to the entries that pass the filter. */
    RemoteIterator<LocatedFileStatus> locate(RemoteIterator<FileStatus> entries,
            PathFilter filter) {
        return batches(() -> {
            while (entries.hasNext()) {
                FileStatus entry = entries.next();
                if (filter.accept(entry.getPath())) {
                    return Collections.singletonList(locate(entry));
                }
            }
            return Collections.emptyList();
        });
    }

    private LocatedFileStatus locate(FileStatus entry) throws IOException {
        if (entry instanceof MountedStatus) {
            MountedStatus file = (MountedStatus) entry;
            return new MountedStatus.Located(
                file, file.isFile() ? locator.locate(file, 0, file.getLen()) : null);
        }
        return new LocatedFileStatus(entry, entry.isFile()
            ? router.fallback().getFileBlockLocations(entry, 0, entry.getLen()) : null);
    }

    private List<FileStatus> listRoute(Path path) throws IOException {
        Route route = router.route(path);
        List<FileStatus> entries = new ArrayList<>();
        for (FileStatus entry : route.<FileStatus[]>call(FileSystem::listStatus)) {
            entries.add(route.outward(entry));
        }
        return entries;
    }

    /** Lists a directory above a mount point, which exists even if its route lacks it. */
    private List<FileStatus> merge(Path path) throws IOException {
        List<FileStatus> own;
        try {
            own = listRoute(path);
        } catch (IOException e) {
            if (!isAbsent(path, e)) {
                throw e;
            }
            own = Collections.emptyList();
        }
        Map<String, FileStatus> entries = new TreeMap<>();
        for (FileStatus entry : own) {
            // The listing of a file is the file itself, which the mount point hides.
            if (entry.getPath().depth() > path.depth()) {
                entries.put(entry.getPath().getName(), entry);
            }
        }
        Set<String> names = router.table.childrenWithMounts(path);
        if (listsAllMounts(path)) {
            names.addAll(fetchMountNames());
        }
        for (String name : names) {
            if (!entries.containsKey(name) || !entries.get(name).isDirectory()) {
                entries.put(name, directory(Route.child(path, name)));
            }
        }
        return new ArrayList<>(entries.values());
    }

    /** Returns whether the error means that a directory above a mount point has nothing else. */
    private boolean isAbsent(Path path, IOException e) {
        if (e instanceof FileNotFoundException || e instanceof UnsupportedFileSystemException) {
            return true;
        }
        // The first name of an unmapped alluxio:// path need not be a mount that the key can read.
        return router.table.isVirtual() && !router.table.isMapped(path)
            && (e instanceof Route.UnmappedException || e instanceof AccessDeniedException);
    }

    /** Without a root mount, Larder's mounts are the directories of {@code alluxio:///}. */
    private boolean listsAllMounts(Path path) {
        return MountTable.ALLUXIO.equalsIgnoreCase(path.toUri().getScheme())
            && router.table.find(path) == null;
    }

    private List<String> fetchMountNames() throws IOException {
        List<String> names = new ArrayList<>();
        Matcher bucket = BUCKET.matcher(SignedRequest.send(router.settings(), "GET", "/", ""));
        while (bucket.find()) {
            if (S3APool.isAddressable(bucket.group(1))) {
                names.add(bucket.group(1));
            }
        }
        return names;
    }

    private static FileStatus directory(Path path) throws IOException {
        String user = UserGroupInformation.getCurrentUser().getShortUserName();
        return new FileStatus(0, true, 1, 0, 0, 0, FsPermission.getDirDefault(), user, user, path);
    }

    /** Yields a listing in parts; an empty part is the end. */
    private interface Batches<T> {
        List<T> next() throws IOException;
    }

    private static <T> RemoteIterator<T> batches(Batches<T> source) {
        return new RemoteIterator<T>() {
            private final Deque<T> pending = new ArrayDeque<>();

            @Override
            public boolean hasNext() throws IOException {
                return !pending.isEmpty() || pending.addAll(source.next());
            }

            @Override
            public T next() throws IOException {
                if (!hasNext()) {
                    throw new NoSuchElementException("the listing has no more entries");
                }
                return pending.remove();
            }
        };
    }
}
