import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.server.log.remote.storage.LogSegmentData;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteResourceNotFoundException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager;

/**
 * A tiered storage plugin (KIP-405) that keeps segments in the directory rsm.config.dir. While that
 * directory has a file named "slow", the first read of each segment exceeds remote.fetch.max.wait.ms.
 */
public class DirectoryStorage implements RemoteStorageManager {
    private static final String LOG = "LOG";
    private final Set<Path> wasRead = ConcurrentHashMap.newKeySet();
    private Path dir;

    public void configure(Map<String, ?> configs) {
        dir = Path.of((String) configs.get("dir"));
    }

    public void close() {}

    private Path file(RemoteLogSegmentMetadata segment, Object type) {
        return dir.resolve(segment.remoteLogSegmentId().id() + "." + type);
    }

    public Optional<RemoteLogSegmentMetadata.CustomMetadata> copyLogSegmentData(RemoteLogSegmentMetadata segment, LogSegmentData data)
            throws RemoteStorageException {
        try {
            Files.copy(data.logSegment(), file(segment, LOG));
            Files.copy(data.offsetIndex(), file(segment, IndexType.OFFSET));
            Files.copy(data.timeIndex(), file(segment, IndexType.TIMESTAMP));
            if (data.transactionIndex().isPresent()) {
                Files.copy(data.transactionIndex().get(), file(segment, IndexType.TRANSACTION));
            }
            return Optional.empty();
        } catch (IOException e) {
            throw new RemoteStorageException(e);
        }
    }

    public InputStream fetchLogSegment(RemoteLogSegmentMetadata segment, int start) throws RemoteStorageException {
        return fetchLogSegment(segment, start, segment.segmentSizeInBytes() - 1);
    }

    public InputStream fetchLogSegment(RemoteLogSegmentMetadata segment, int start, int end) throws RemoteStorageException {
        try {
            Path log = file(segment, LOG);
            if (wasRead.add(log) && Files.exists(dir.resolve("slow"))) {
                Thread.sleep(700);
            }
            return new ByteArrayInputStream(Files.readAllBytes(log), start, end - start + 1);
        } catch (IOException | InterruptedException e) {
            throw new RemoteStorageException(e);
        }
    }

    public InputStream fetchIndex(RemoteLogSegmentMetadata segment, IndexType type) throws RemoteStorageException {
        try {
            return Files.newInputStream(file(segment, type));
        } catch (IOException e) {
            throw new RemoteResourceNotFoundException(e);
        }
    }

    public void deleteLogSegmentData(RemoteLogSegmentMetadata segment) {}
}
