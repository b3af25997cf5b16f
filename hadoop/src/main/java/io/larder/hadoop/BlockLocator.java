// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import java.io.IOException;
import java.net.URI;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.FileStatus;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Reports the nodes that own a file's pieces as its block locations.
 *
 * <p>Locations are only a hint to schedulers. If Larder gives none, the endpoint's host stands in.
 */
final class BlockLocator {
    /** Files in one request: a page of an S3 listing. */
    static final int PAGE_FILES = 1000;

    private static final Logger LOG = LoggerFactory.getLogger(BlockLocator.class);
    private static final long BACKOFF_SECONDS = 60;

    private final Router router;
    private volatile long retryAtNanos = System.nanoTime();

    BlockLocator(Router router) {
        this.router = router;
    }

    /**
     * Files of one listing. The first question about any of them locates them all, because Spark
     * lists a directory and then asks file by file.
     */
    final class Page {
        private final Map<String, Long> sizes = new LinkedHashMap<>();
        private Map<String, BlockLocation[]> located;

        private synchronized BlockLocation[] get(MountedStatus file) throws IOException {
            if (located == null) {
                located = fetch(sizes);
            }
            return located.get(file.larderPath());
        }
    }

    /** Groups the files of a listing into pages. Sends no request. */
    void paginate(List<FileStatus> listing) {
        Page page = new Page();
        for (FileStatus status : listing) {
            if (status instanceof MountedStatus && status.isFile()) {
                MountedStatus file = (MountedStatus) status;
                page = page.sizes.size() < PAGE_FILES ? page : new Page();
                page.sizes.put(file.larderPath(), file.getLen());
                file.page = page;
            }
        }
    }

    /** Returns the blocks that overlap a range. */
    BlockLocation[] locate(MountedStatus file, long start, long length) throws IOException {
        if (start < 0 || length < 0) {
            throw new IllegalArgumentException("negative start or length for " + file.getPath());
        }
        if (file.isDirectory() || start >= file.getLen()) {
            return new BlockLocation[0];
        }
        BlockLocation[] blocks = file.page != null ? file.page.get(file)
            : fetch(Collections.singletonMap(file.larderPath(), file.getLen()))
                .get(file.larderPath());
        if (blocks == null) {
            URI endpoint = router.settings().endpoint;
            return new BlockLocation[] {new BlockLocation(new String[] {endpoint.getAuthority()},
                new String[] {endpoint.getHost()}, 0, file.getLen())};
        }
        return Arrays.stream(blocks)
            .filter(block -> block.getOffset() + block.getLength() > start)
            .filter(block -> block.getOffset() - start < Math.max(length, 1))
            .map(BlockLocation::new)
            .toArray(BlockLocation[]::new);
    }

    /** Returns the blocks of those files that Larder places. */
    private Map<String, BlockLocation[]> fetch(Map<String, Long> sizes) throws IOException {
        Settings settings = router.settings();
        if (System.nanoTime() - retryAtNanos < 0) {
            return Collections.emptyMap();
        }
        String request = sizes.entrySet().stream()
            .map(file -> "{\"path\":" + Json.quote(file.getKey()) + ",\"size\":" + file.getValue())
            .collect(Collectors.joining("},", "{\"entries\":[", "}]}"));
        try {
            String reply = SignedRequest.send(settings, "POST", "/_larder/v1/locate", request);
            return parse((Map<?, ?>) Json.parse(reply), sizes);
        } catch (IOException | RuntimeException e) {
            // A reply of the wrong shape ends here too, as a failed cast or index.
            retryAtNanos = System.nanoTime() + TimeUnit.SECONDS.toNanos(BACKOFF_SECONDS);
            LOG.warn("cannot get block locations from {} ({}); tasks are placed without them for"
                + " {} s", settings.endpoint, e.toString(), BACKOFF_SECONDS);
            return Collections.emptyMap();
        }
    }

    private static Map<String, BlockLocation[]> parse(Map<?, ?> reply, Map<String, Long> sizes)
            throws IOException {
        long pieceSize = (Long) reply.get("piece_size");
        List<?> nodes = (List<?>) reply.get("nodes");
        Iterator<?> files = ((List<?>) reply.get("files")).iterator();
        Map<String, BlockLocation[]> located = new HashMap<>();
        for (Map.Entry<String, Long> file : sizes.entrySet()) {
            List<?> pieces = (List<?>) files.next();
            if (pieces.isEmpty() || file.getValue() == 0) {
                continue;
            }
            if (pieceSize <= 0 || pieces.size() != (file.getValue() - 1) / pieceSize + 1) {
                throw new IOException("the pieces do not cover " + file.getKey());
            }
            BlockLocation[] blocks = new BlockLocation[pieces.size()];
            for (int i = 0; i < blocks.length; i++) {
                long offset = i * pieceSize;
                blocks[i] = block(nodes, (List<?>) pieces.get(i), offset,
                    Math.min(pieceSize, file.getValue() - offset));
            }
            located.put(file.getKey(), blocks);
        }
        return located;
    }

    private static BlockLocation block(List<?> nodes, List<?> owners, long offset, long length) {
        String[] names = new String[owners.size()];
        String[] hosts = new String[owners.size()];
        for (int i = 0; i < names.length; i++) {
            Map<?, ?> node = (Map<?, ?>) nodes.get(Math.toIntExact((Long) owners.get(i)));
            hosts[i] = (String) node.get("host");
            boolean isIpv6 = hosts[i].contains(":") && !hosts[i].startsWith("[");
            names[i] = (isIpv6 ? "[" + hosts[i] + "]" : hosts[i]) + ":" + node.get("port");
        }
        return new BlockLocation(names, hosts, offset, length);
    }
}
