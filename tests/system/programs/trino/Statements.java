// SPDX-License-Identifier: Apache-2.0

import io.trino.plugin.iceberg.IcebergPlugin;
import io.trino.testing.StandaloneQueryRunner;
import io.trino.testing.TestingSession;
import java.io.*;
import java.nio.file.*;
import java.util.*;

/**
 * Trino in one process. Its arguments are the properties files of Iceberg catalogs. Each line of
 * input is a statement, and each line of output is `ok` and its rows, or `error` and the exception.
 */
public class Statements {
    public static void main(String[] catalogs) throws IOException {
        var out = System.out; // Trino redirects it to its log
        var trino = new StandaloneQueryRunner(TestingSession.testSessionBuilder().build());
        trino.installPlugin(new IcebergPlugin());
        for (String catalog : catalogs) {
            var file = Path.of(catalog);
            var settings = new HashMap<String, String>();
            for (String line : Files.readAllLines(file)) {
                settings.put(line.split("=", 2)[0], line.split("=", 2)[1]);
            }
            String name = file.getFileName().toString().replace(".properties", "");
            trino.createCatalog(name, settings.remove("connector.name"), settings);
        }
        var in = new BufferedReader(new InputStreamReader(System.in));
        for (String statement = in.readLine(); statement != null; statement = in.readLine()) {
            try {
                out.println("ok " + trino.execute(statement).getMaterializedRows());
            } catch (RuntimeException e) {
                e.printStackTrace();
                out.println("error " + e.toString().replace('\n', ' '));
            }
            out.flush();
        }
        System.exit(0);
    }
}
