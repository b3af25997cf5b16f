// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * Reads JSON into maps, lists, strings, longs, doubles and booleans.
 *
 * <p>No parser is on every Hadoop class path under one name, and a bundled one could clash with
 * the job's.
 */
final class Json {
    private static final int DEPTH_MAX = 32;

    private final String text;
    private int at;

    private Json(String text) {
        this.text = text;
    }

    /** Parses a document, or throws a {@link RuntimeException}. */
    static Object parse(String text) {
        return new Json(text).value(0);
    }

    static String quote(String text) {
        StringBuilder quoted = new StringBuilder("\"");
        for (char c : text.toCharArray()) {
            if (c < ' ' || c == '"' || c == '\\') {
                quoted.append(String.format("\\u%04x", (int) c));
            } else {
                quoted.append(c);
            }
        }
        return quoted.append('"').toString();
    }

    private Object value(int depth) {
        if (depth > DEPTH_MAX) {
            throw new IllegalArgumentException("JSON is nested too deeply");
        }
        if (accept('{')) {
            Map<String, Object> object = new HashMap<>();
            while (!accept('}')) {
                if (!object.isEmpty()) {
                    expect(',');
                }
                expect('"');
                String name = string();
                expect(':');
                object.put(name, value(depth + 1));
            }
            return object;
        }
        if (accept('[')) {
            List<Object> array = new ArrayList<>();
            while (!accept(']')) {
                if (!array.isEmpty()) {
                    expect(',');
                }
                array.add(value(depth + 1));
            }
            return array;
        }
        return accept('"') ? string() : literal();
    }

    private String string() {
        StringBuilder string = new StringBuilder();
        for (char c = text.charAt(at++); c != '"'; c = text.charAt(at++)) {
            if (c != '\\') {
                string.append(c);
            } else if (text.charAt(at) == 'u') {
                string.append((char) Integer.parseInt(text.substring(at + 1, at + 5), 16));
                at += 5;
            } else {
                string.append("\"\\/\b\f\n\r\t".charAt("\"\\/bfnrt".indexOf(text.charAt(at++))));
            }
        }
        return string.toString();
    }

    private Object literal() {
        int start = at;
        while (at < text.length() && ",]} \t\r\n".indexOf(text.charAt(at)) < 0) {
            at++;
        }
        String word = text.substring(start, at);
        if (word.equals("null")) {
            return null;
        }
        if (word.equals("true") || word.equals("false")) {
            return Boolean.valueOf(word);
        }
        if (word.matches("-?[0-9]{1,18}")) {
            return Long.valueOf(word);
        }
        return Double.valueOf(word);
    }

    private boolean accept(char wanted) {
        while (Character.isWhitespace(text.charAt(at))) {
            at++;
        }
        boolean found = text.charAt(at) == wanted;
        at += found ? 1 : 0;
        return found;
    }

    private void expect(char wanted) {
        if (!accept(wanted)) {
            throw new IllegalArgumentException("JSON lacks '" + wanted + "' at offset " + at);
        }
    }
}
