// SPDX-License-Identifier: Apache-2.0

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.*;
import java.util.*;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.*;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.io.IOUtils;
import org.apache.hadoop.security.Credentials;

/**
 * Calls Hadoop's file system API for a test. Each line of input is a call and its arguments, and
 * each line of output is `ok` and the results, or `error` and the exception, separated by tabs.
 */
public class Calls {
    static final Configuration CONF = new Configuration();
    static final Map<Path, OutputStream> OPEN = new HashMap<>();

    public static void main(String[] unused) throws IOException {
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        PrintStream out = new PrintStream(System.out, true, "UTF-8");
        for (String line = in.readLine(); line != null; line = in.readLine()) {
            List<Object> results = new ArrayList<>();
            try {
                call(line.split("\t"), results);
                results.add(0, "ok");
            } catch (Exception e) {
                e.printStackTrace();
                results = Arrays.asList("error", e.toString().replace('\n', ' '));
            }
            StringJoiner reply = new StringJoiner("\t");
            results.forEach(result -> reply.add(String.valueOf(result)));
            out.println(reply);
        }
        System.exit(0); // without waiting for the threads of S3A
    }

    static void call(String[] words, List<Object> results) throws Exception {
        Path path = new Path(words[1]);
        String more = words.length > 2 ? words[2] : null;
        if (words[0].startsWith("context-")) {
            callContext(words[0], path, more, results);
            return;
        }
        FileSystem fs = path.getFileSystem(CONF);
        switch (words[0]) {
            case "write": write(fs.create(path), more); break;
            case "create": write(fs.create(path, false), more); break;
            case "build": write(fs.createFile(path).overwrite(false).recursive().build(), more); break;
            case "put": fs.copyFromLocalFile(false, false, new Path(more), path); break;
            case "open": OPEN.put(path, fs.create(path, false)); break;
            case "finish": write(OPEN.remove(path), more.repeat(Integer.parseInt(words[3]))); break;
            case "mkdirs": results.add(fs.mkdirs(path)); break;
            case "contend": // an exclusive writer, and one that overwrites
                OutputStream exclusive = fs.create(path, false), other = fs.create(path);
                Thread first = new Thread(() -> IOUtils.closeStream(exclusive));
                first.start();
                write(other, more);
                first.join();
                break;
            case "read": results.add(read(fs.open(path))); break;
            case "open-file":
                FileStatus status = fs.listFiles(path, false).next();
                results.add(read(fs.openFile(path).withFileStatus(status).build().get()));
                results.add(((EtagSource) status).getEtag());
                break;
            case "stat": results.add(name(fs.getFileStatus(path))); break;
            case "list": Arrays.stream(fs.listStatus(path)).forEach(s -> results.add(name(s))); break;
            case "glob": Arrays.stream(fs.globStatus(path)).forEach(s -> results.add(name(s))); break;
            case "iterate": names(fs.listStatusIterator(path), results); break;
            case "located": names(fs.listLocatedStatus(path), results); break;
            case "files": names(fs.listFiles(path, true), results); break;
            case "size": results.add(fs.getContentSummary(path).getLength()); break;
            case "rename": results.add(fs.rename(path, new Path(more))); break;
            case "delete": results.add(fs.delete(path, true)); break;
            case "trash": results.add(new Trash(fs, CONF).moveToTrash(path)); break;
            case "tokens": results.add(fs.addDelegationTokens("yarn", new Credentials()).length); break;
            case "close": fs.deleteOnExit(path); fs.close(); break;
            case "bytes-read":
                results.add(FileSystem.getAllStatistics().stream()
                    .mapToLong(FileSystem.Statistics::getBytesRead).sum());
                break;
            case "blocks": // as Spark asks
                for (FileStatus file : fs.listStatus(path)) {
                    blocks(file, fs.getFileBlockLocations(file, 0, file.getLen()), results);
                }
                break;
            case "located-blocks": // as MapReduce asks
                for (RemoteIterator<LocatedFileStatus> i = fs.listFiles(path, true); i.hasNext();) {
                    LocatedFileStatus file = i.next();
                    blocks(file, file.getBlockLocations(), results);
                }
                break;
            default: throw new IllegalArgumentException("unknown call " + words[0]);
        }
    }

    static void callContext(String call, Path path, String more, List<Object> results)
            throws IOException {
        FileContext context = FileContext.getFileContext(path.toUri(), CONF);
        switch (call) {
            case "context-write":
                EnumSet<CreateFlag> flags = EnumSet.of(CreateFlag.CREATE);
                write(context.create(path, flags, Options.CreateOpts.createParent()), more);
                break;
            case "context-list": names(context.listStatus(path), results); break;
            case "context-rename": context.rename(path, new Path(more)); break;
            case "context-replace":
                context.rename(path, new Path(more), Options.Rename.OVERWRITE);
                break;
            default: throw new IllegalArgumentException("unknown call " + call);
        }
    }

    static void write(OutputStream out, String text) throws IOException {
        out.write(text.getBytes(UTF_8));
        out.close();
    }

    static String read(InputStream in) throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        IOUtils.copyBytes(in, bytes, 4096, true);
        return bytes.toString("UTF-8");
    }

    static String name(FileStatus status) {
        return status.getPath() + (status.isDirectory() && !status.getPath().isRoot() ? "/" : "");
    }

    static void names(RemoteIterator<? extends FileStatus> statuses, List<Object> results)
            throws IOException {
        while (statuses.hasNext()) {
            results.add(name(statuses.next()));
        }
    }

    static void blocks(FileStatus file, BlockLocation[] blocks, List<Object> results)
            throws IOException {
        for (BlockLocation block : blocks) {
            results.add(file.getPath().getName() + " " + block.getOffset() + " " + block.getLength()
                + " " + String.join(",", block.getHosts()) + " " + String.join(",", block.getNames()));
        }
    }
}
