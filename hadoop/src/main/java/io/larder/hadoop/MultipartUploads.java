// SPDX-License-Identifier: Apache-2.0

package io.larder.hadoop;

import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.MultipartUploader;
import org.apache.hadoop.fs.MultipartUploaderBuilder;
import org.apache.hadoop.fs.Path;

/**
 * S3A's multipart uploader, taking the caller's paths.
 *
 * <p>It is a dynamic proxy because the signature of {@code putPart} differs between Hadoop
 * releases.
 */
final class MultipartUploads {
    private MultipartUploads() {
    }

    static MultipartUploaderBuilder<?, ?> builder(ForwardingFileSystem owner, Route route)
            throws IOException {
        Object builder = route.call(FileSystem::createMultipartUploader);
        return proxy(MultipartUploaderBuilder.class, builder, owner, route);
    }

    private static <T> T proxy(Class<T> type, Object target, ForwardingFileSystem owner,
            Route route) {
        Class<?>[] types = {type};
        return type.cast(Proxy.newProxyInstance(type.getClassLoader(), types, (self, method, args)
            -> {
                translate(args, owner, route);
                Object result;
                try {
                    result = method.invoke(target, args);
                } catch (InvocationTargetException e) {
                    throw e.getCause();
                }
                if (result instanceof MultipartUploader) {
                    return proxy(MultipartUploader.class, result, owner, route);
                }
                return result == target ? self : result;
            }));
    }

    private static void translate(Object[] args, ForwardingFileSystem owner, Route base)
            throws IOException {
        for (int i = 0; args != null && i < args.length; i++) {
            if (args[i] instanceof Path) {
                Route route = owner.route((Path) args[i]);
                if (route.fs != base.fs) {
                    throw new IllegalArgumentException(
                        route.outer + " is not in the mount of " + base.outer);
                }
                args[i] = route.inner;
            }
        }
    }
}
