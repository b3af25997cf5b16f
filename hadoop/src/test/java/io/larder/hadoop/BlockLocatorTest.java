// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.sun.net.httpserver.HttpServer;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.io.IOUtils;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Block locations, from a server that gives a fixed reply. */
class BlockLocatorTest {
    private static final String NODES = "{\"later\": [true, null, 1.5, \"\\\"\\u00e9\"],"
        + " \"piece_size\": 10, \"nodes\": [{\"host\": \"a\", \"port\": 1},"
        + " {\"host\": \"::1\", \"port\": 2}], \"files\": ";

    private final List<Object> requests = new CopyOnWriteArrayList<>();
    private final Configuration conf = new Configuration(false);
    private HttpServer server;
    private volatile int status = 200;
    private volatile String reply;

    @BeforeEach
    void start() throws IOException {
        server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        server.createContext("/_larder/v1/locate", exchange -> {
            ByteArrayOutputStream body = new ByteArrayOutputStream();
            IOUtils.copyBytes(exchange.getRequestBody(), body, 4096, false);
            requests.add(((Map<?, ?>) Json.parse(body.toString("UTF-8"))).get("entries"));
            exchange.sendResponseHeaders(status, 0);
            exchange.getResponseBody().write(reply.getBytes(StandardCharsets.UTF_8));
            exchange.close();
        });
        server.start();
        conf.set(Settings.ENDPOINT, "http://127.0.0.1:" + server.getAddress().getPort());
    }

    @AfterEach
    void stop() {
        server.stop(0);
    }

    private BlockLocator locator() throws IOException {
        return new BlockLocator(new Router(URI.create("larder://lake"), conf));
    }

    private static MountedStatus file(String name, long size) {
        FileStatus inner = new FileStatus(size, false, 1, 0, 0, new Path("s3a://lake/" + name));
        return new MountedStatus(inner, new Path("larder://lake/" + name), "lake");
    }

    @Test
    void aRangeGetsThePiecesThatItOverlaps() throws IOException {
        reply = NODES + "[[[0], [1, 0], [1]]]}";
        MountedStatus file = file("a \"b\"\\", 25);
        assertEquals("[0,10,a, 10,10,::1,a, 20,5,::1]",
            Arrays.toString(locator().locate(file, 0, Long.MAX_VALUE)));
        BlockLocation[] middle = locator().locate(file, 10, 10);
        assertEquals(1, middle.length);
        assertEquals("[[::1]:2, a:1]", Arrays.toString(middle[0].getNames()));
        assertEquals(0, locator().locate(file, 25, 1).length);
        Map<?, ?> entry = (Map<?, ?>) ((List<?>) requests.get(0)).get(0);
        assertEquals("/lake/a \"b\"\\", entry.get("path"));
    }

    @Test
    void aListingCostsOneRequestForEachPage() throws IOException {
        reply = NODES + Collections.nCopies(BlockLocator.PAGE_FILES, "[[0]]") + "}";
        List<FileStatus> listing = new ArrayList<>();
        for (int i = 0; i < 2500; i++) {
            listing.add(file("f" + i, 1));
        }
        BlockLocator locator = locator();
        locator.paginate(listing);
        assertEquals(0, requests.size());
        for (FileStatus file : listing) {
            assertEquals("a", locator.locate((MountedStatus) file, 0, 1)[0].getHosts()[0]);
        }
        assertEquals(3, requests.size());
    }

    @Test
    void withoutAnAnswerTheEndpointIsTheLocation() throws IOException {
        for (String text : Arrays.asList(NODES + "[[]]}", NODES + "[[[7]]]}", NODES + "[]}",
                NODES + "[[[0], [0]]]}", NODES, "<html>", "", "null",
                String.join("", Collections.nCopies(100_000, "[")))) {
            reply = text;
            assertEquals("[0,5,127.0.0.1]", Arrays.toString(locator().locate(file("f", 5), 0, 5)));
        }
    }

    @Test
    void aNodeWithoutTheCallIsNotAskedForEachFile() throws IOException {
        status = 501;
        reply = "<Error/>";
        BlockLocator locator = locator();
        for (int i = 0; i < 3; i++) {
            assertEquals("[0,5,127.0.0.1]", Arrays.toString(locator.locate(file("f", 5), 0, 5)));
        }
        assertEquals(1, requests.size());
    }
}
