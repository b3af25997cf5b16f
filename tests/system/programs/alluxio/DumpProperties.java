// SPDX-License-Identifier: Apache-2.0

import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HexFormat;
import java.util.Properties;

/** Prints the index of each file with each of its keys and values, trimmed and in hexadecimal. */
public class DumpProperties {
  public static void main(String[] files) throws Exception {
    for (int index = 0; index < files.length; index++) {
      Properties properties = new Properties();
      try (InputStream in = Files.newInputStream(Path.of(files[index]))) {
        properties.load(in);
      }
      for (String key : properties.stringPropertyNames()) {
        System.out.println(index + "," + hex(key) + "," + hex(properties.getProperty(key)));
      }
    }
  }

  private static String hex(String text) {
    return HexFormat.of().formatHex(text.trim().getBytes(StandardCharsets.UTF_8));
  }
}
