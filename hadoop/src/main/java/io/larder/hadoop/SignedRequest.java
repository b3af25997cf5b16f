// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.HttpURLConnection;
import java.net.URL;
import java.nio.charset.StandardCharsets;
import java.security.GeneralSecurityException;
import java.security.MessageDigest;
import java.time.Instant;
import java.time.ZoneOffset;
import java.time.format.DateTimeFormatter;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.TimeUnit;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;
import org.apache.hadoop.util.StringUtils;

/** Sends the two requests that S3A has no method for: {@code locate} and ListBuckets. */
final class SignedRequest {
    private static final int TIMEOUT_MS = 5000;
    private static final int REPLY_BYTES_MAX = 16 << 20;
    private static final DateTimeFormatter TIMESTAMP =
        DateTimeFormatter.ofPattern("yyyyMMdd'T'HHmmss'Z'", Locale.ROOT).withZone(ZoneOffset.UTC);

    private SignedRequest() {
    }

    /** Returns the body of the reply, and fails unless its status is 200. */
    static String send(Settings settings, String method, String path, String body)
            throws IOException {
        URL url = settings.endpoint.resolve(path).toURL();
        HttpURLConnection connection = (HttpURLConnection) url.openConnection();
        connection.setRequestMethod(method);
        connection.setConnectTimeout(TIMEOUT_MS);
        connection.setReadTimeout(TIMEOUT_MS);
        connection.setInstanceFollowRedirects(false);
        try {
            if (settings.accessKey != null) {
                sign(connection, settings, body);
            }
            if (!body.isEmpty()) {
                connection.setRequestProperty("Content-Type", "application/json");
                connection.setDoOutput(true);
                try (OutputStream out = connection.getOutputStream()) {
                    out.write(utf8(body));
                }
            }
            if (connection.getResponseCode() != HttpURLConnection.HTTP_OK) {
                throw new IOException(method + " " + url + " failed with status "
                    + connection.getResponseCode());
            }
            return read(connection);
        } catch (IOException | GeneralSecurityException e) {
            connection.disconnect();
            throw new IOException(e.getMessage() + "; check " + Settings.ENDPOINT
                + " and the credentials", e);
        }
    }

    private static String read(HttpURLConnection connection) throws IOException {
        ByteArrayOutputStream reply = new ByteArrayOutputStream();
        byte[] buffer = new byte[8192];
        long deadline = System.nanoTime() + TimeUnit.MILLISECONDS.toNanos(TIMEOUT_MS);
        try (InputStream in = connection.getInputStream()) {
            for (int count = in.read(buffer); count >= 0; count = in.read(buffer)) {
                reply.write(buffer, 0, count);
                if (reply.size() > REPLY_BYTES_MAX || System.nanoTime() - deadline > 0) {
                    throw new IOException("the reply is too large or too slow");
                }
            }
        }
        return new String(reply.toByteArray(), StandardCharsets.UTF_8);
    }

    /** Signature Version 4. The AWS SDK's signer differs between the SDKs that S3A runs on. */
    private static void sign(HttpURLConnection connection, Settings settings, String body)
            throws GeneralSecurityException {
        URL url = connection.getURL();
        String now = TIMESTAMP.format(Instant.now());
        String bodyHash = sha256(body);
        Map<String, String> headers = new TreeMap<>();
        headers.put("x-amz-content-sha256", bodyHash);
        headers.put("x-amz-date", now);
        if (settings.sessionToken != null) {
            headers.put("x-amz-security-token", settings.sessionToken);
        }
        headers.forEach(connection::setRequestProperty);
        boolean hasPort = url.getPort() != -1 && url.getPort() != url.getDefaultPort();
        headers.put("host", url.getHost() + (hasPort ? ":" + url.getPort() : ""));

        String names = String.join(";", headers.keySet());
        StringBuilder lines = new StringBuilder();
        headers.forEach((name, value) -> lines.append(name).append(':').append(value).append('\n'));
        String canonical = String.join("\n",
            connection.getRequestMethod(), url.getPath(), "", lines, names, bodyHash);
        String scope = now.substring(0, 8) + "/us-east-1/s3/aws4_request";
        byte[] key = utf8("AWS4" + settings.secretKey);
        for (String part : scope.split("/")) {
            key = hmac(key, part);
        }
        String text = String.join("\n", "AWS4-HMAC-SHA256", now, scope, sha256(canonical));
        connection.setRequestProperty("Authorization", "AWS4-HMAC-SHA256 Credential="
            + settings.accessKey + "/" + scope + ", SignedHeaders=" + names + ", Signature="
            + StringUtils.byteToHexString(hmac(key, text)));
    }

    private static byte[] hmac(byte[] key, String text) throws GeneralSecurityException {
        Mac mac = Mac.getInstance("HmacSHA256");
        mac.init(new SecretKeySpec(key, "HmacSHA256"));
        return mac.doFinal(utf8(text));
    }

    private static String sha256(String text) throws GeneralSecurityException {
        return StringUtils.byteToHexString(MessageDigest.getInstance("SHA-256").digest(utf8(text)));
    }

    private static byte[] utf8(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }
}
