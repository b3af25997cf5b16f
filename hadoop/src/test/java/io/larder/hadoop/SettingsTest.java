// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.ByteArrayInputStream;
import java.io.File;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.util.Arrays;
import org.apache.hadoop.conf.Configuration;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** What reaches Larder's S3A clients, and what must not. */
class SettingsTest {
    private final Configuration job = new Configuration(false);

    @TempDir
    private File directory;

    private void writeCredentials(String text) throws IOException {
        File file = new File(directory, "credentials");
        Files.write(file.toPath(), text.getBytes(StandardCharsets.UTF_8));
        job.set(Settings.CREDENTIALS_FILE, file.toString());
    }

    private void assertRefused(String property) {
        IOException e = assertThrows(IOException.class, () -> new Settings(job));
        assertTrue(e.getMessage().contains(property), e.getMessage());
    }

    @Test
    void settingsForRealS3NeitherLeakNorChange() throws IOException {
        String site = "<configuration><property><name>fs.s3a.encryption.key</name>"
            + "<value>real</value><final>true</final></property></configuration>";
        job.addResource(new ByteArrayInputStream(site.getBytes(StandardCharsets.UTF_8)));
        job.set("fs.s3a.access.key", "real");
        job.set("fs.s3a.bucket.lake.endpoint", "real");
        job.set("fs.s3a.connection.maximum", "real");
        job.set("hadoop.security.credential.provider.path", "jceks://file" + directory + "/real");
        job.set("fs.larder.s3a.threads.max", "7");
        job.set("io.file.buffer.size", "9");
        Configuration conf = new Settings(job).s3aConfiguration();
        conf.reloadConfiguration();
        conf.forEach(entry -> assertFalse(entry.getValue().endsWith("real"), entry.getKey()));
        assertEquals("7", conf.get("fs.s3a.threads.max"));
        assertEquals("9", conf.get("io.file.buffer.size"));
        assertTrue(conf.get("fs.s3a.aws.credentials.provider").contains("Anonymous"));
        assertEquals("real", job.get("fs.s3a.access.key"));
        assertNull(job.get("fs.s3a.endpoint"));
    }

    @Test
    void credentialsComeFromTheDefaultOrOnlyProfile() throws IOException {
        String keys = "aws_access_key_id = A\r\naws_secret_access_key=s=\r\n";
        writeCredentials("\uFEFF[default]\r\n# note\r\n" + keys + "[b]\naws_access_key_id = B\n");
        assertEquals("A", new Settings(job).accessKey);
        assertEquals("s=", new Settings(job).secretKey);
        writeCredentials("[ana]\n" + keys + "aws_session_token = T\n");
        assertEquals("T", new Settings(job).s3a.get("fs.s3a.session.token"));
        job.set(Settings.ACCESS_KEY, "C");
        job.set(Settings.SECRET_KEY, "c");
        assertEquals("C", new Settings(job).accessKey);
        assertNull(new Settings(job).sessionToken);
    }

    @Test
    void badSettingsNameTheirProperty() throws IOException {
        writeCredentials("[default]\naws_access_key_id = A\n");
        assertRefused(Settings.CREDENTIALS_FILE);
        job.set(Settings.CREDENTIALS_FILE, directory + "/missing");
        assertRefused(Settings.CREDENTIALS_FILE);
        job.set(Settings.ACCESS_KEY, "A");
        assertRefused(Settings.SECRET_KEY);
        for (String endpoint : Arrays.asList("node:9710", "http://node/lake", "http://a b", "")) {
            job.set(Settings.ENDPOINT, endpoint);
            assertRefused(Settings.ENDPOINT);
        }
    }
}
