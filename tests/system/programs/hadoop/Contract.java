// SPDX-License-Identifier: Apache-2.0

import static org.junit.platform.engine.discovery.DiscoverySelectors.selectClass;

import java.util.Arrays;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.contract.*;
import org.apache.hadoop.fs.statistics.StreamStatisticNames;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/**
 * Hadoop's contract of file systems, held against the one that `fs.contract.test.fs.SCHEME` names
 * in core-site.xml. ALL THAT LIES THERE IS DELETED. SCHEME is the system property `scheme`. The
 * arguments are names of classes below; without any, all of them run. Prints a line a test:
 * `passed`, `failed` or `skipped`, its name, and why.
 */
public class Contract {
    static final String SCHEME = System.getProperty("scheme", "s3a");

    public static void main(String[] names) {
        var wanted = List.of(names);
        var classes = Arrays.stream(Contract.class.getDeclaredClasses())
            .filter(kind -> AbstractFSContractTestBase.class.isAssignableFrom(kind))
            .filter(kind -> wanted.isEmpty() || wanted.contains(kind.getSimpleName()))
            .map(kind -> selectClass(kind)).toList();
        var request = LauncherDiscoveryRequestBuilder.request().selectors(classes).build();
        LauncherFactory.create().execute(request, new Lines());
        System.exit(0); // without waiting for the threads of S3A
    }

    static class Lines implements TestExecutionListener {
        @Override
        public void executionFinished(TestIdentifier test, TestExecutionResult result) {
            var status = result.getStatus();
            if (status == TestExecutionResult.Status.FAILED) {
                result.getThrowable().ifPresent(Throwable::printStackTrace);
            } else if (!test.isTest()) {
                return; // a class, of which only a failure is worth a line
            }
            String what = switch (status) {
                case SUCCESSFUL -> "passed";
                case ABORTED -> "skipped";
                case FAILED -> "failed";
            };
            print(what, test, result.getThrowable().map(Throwable::toString).orElse(""));
        }

        @Override
        public void executionSkipped(TestIdentifier test, String reason) {
            print("skipped", test, reason);
        }

        private void print(String what, TestIdentifier test, String why) {
            String name = test.getDisplayName();
            if (test.getSource().orElse(null) instanceof MethodSource method) {
                name = method.getJavaClass().getSimpleName() + "." + method.getMethodName();
            }
            System.out.println(what + " " + name + " " + why.lines().findFirst().orElse(""));
        }
    }

    /** What S3A promises. */
    static class S3a extends AbstractBondedFSContract implements ContractOptions {
        S3a(Configuration conf) {
            super(conf);
            for (String name : List.of(
                    CREATE_VISIBILITY_DELAYED, IS_BLOBSTORE, IS_CASE_SENSITIVE,
                    REJECTS_SEEK_PAST_EOF, RENAME_CREATES_DEST_DIRS,
                    RENAME_REMOVE_DEST_IF_EMPTY_DIR, SUPPORTS_GETFILESTATUS,
                    SUPPORTS_POSITIONED_READABLE, SUPPORTS_SEEK, SUPPORTS_SEEK_ON_CLOSED_FILE,
                    SUPPORTS_STRICT_EXCEPTIONS, SUPPORTS_UNBUFFER, TEST_ROOT_TESTS_ENABLED,
                    VECTOR_IO_EARLY_EOF_CHECK)) {
                conf.setBoolean(FS_CONTRACT_KEY + name, true);
            }
        }

        @Override
        public String getScheme() { return SCHEME; }
    }

    static class BulkDelete extends AbstractContractBulkDeleteTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
        protected int getExpectedPageSize() { return SCHEME.equals("s3a") ? 250 : 1; }
    }

    static class ContentSummary extends AbstractContractContentSummaryTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
    }

    static class CopyFromLocal extends AbstractContractCopyFromLocalTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
    }

    static class Create extends AbstractContractCreateTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
    }

    static class Delete extends AbstractContractDeleteTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
    }

    static class EnclosingRoot extends AbstractContractGetEnclosingRoot {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
    }

    static class Etag extends AbstractContractEtagTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
    }

    static class GetFileStatus extends AbstractContractGetFileStatusTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
    }

    static class Mkdir extends AbstractContractMkdirTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
    }

    static class MultipartUploader extends AbstractContractMultipartUploaderTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
        protected int partSizeInBytes() { return 5 << 20; }
        protected int getTestPayloadCount() { return 3; }
        protected boolean supportsConcurrentUploadsToSamePath() { return true; }
        protected boolean finalizeConsumesUploadIdImmediately() { return false; }
    }

    static class Open extends AbstractContractOpenTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
        protected boolean areZeroByteFilesEncrypted() { return true; }
    }

    static class Rename extends AbstractContractRenameTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
    }

    static class RootDirectory extends AbstractContractRootDirectoryTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
    }

    static class Seek extends AbstractContractSeekTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
    }

    static class Statistics extends AbstractContractStreamIOStatisticsTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }

        @Override
        public List<String> outputStreamStatisticKeys() {
            return List.of(StreamStatisticNames.STREAM_WRITE_BYTES);
        }
    }

    static class Unbuffer extends AbstractContractUnbufferTest {
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
    }

    static class VectoredRead extends AbstractContractVectoredReadTest {
        VectoredRead(String buffers) { super(buffers); }
        protected AbstractFSContract createContract(Configuration conf) { return new S3a(conf); }
    }
}
