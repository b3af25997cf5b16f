// SPDX-License-Identifier: Apache-2.0

/**
 * A Hadoop file system that reads and writes through Larder; see docs/hadoop.md.
 *
 * <p>The API is the names of {@link io.larder.hadoop.LarderFileSystem} and
 * {@link io.larder.hadoop.LarderFs}, and their settings. {@code Router} turns a path into a
 * {@code Route} by the {@code MountTable}, and the route's file system does the I/O.
 */
package io.larder.hadoop;
