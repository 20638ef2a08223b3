import java.util.Collection;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.sink.SinkConnector;
import org.apache.kafka.connect.sink.SinkRecord;
import org.apache.kafka.connect.sink.SinkTask;
import org.apache.kafka.connect.source.SourceConnector;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.source.SourceTask;

/** Two connectors that stand for the databases on either side of Kafka Connect. */
public final class Rows {
    private Rows() {
    }

    /** Writes 0, 1, 2 and so on to the topic in its config {@code topic}, and prints where it resumes. */
    public static final class Source extends SourceConnector {
        private Map<String, String> configs;

        @Override public String version() { return "1"; }
        @Override public ConfigDef config() { return new ConfigDef(); }
        @Override public Class<? extends Task> taskClass() { return Reader.class; }
        @Override public List<Map<String, String>> taskConfigs(int max) { return List.of(configs); }
        @Override public void start(Map<String, String> configs) { this.configs = configs; }
        @Override public void stop() { }
    }

    /** The task of {@link Source}. */
    public static final class Reader extends SourceTask {
        private static final Map<String, String> TABLE = Map.of("table", "rows");
        private String topic;
        private long next;

        @Override public String version() { return "1"; }
        @Override public void stop() { }

        @Override
        public void start(Map<String, String> configs) {
            topic = configs.get("topic");
            Map<String, Object> stored = context.offsetStorageReader().offset(TABLE);
            next = stored == null ? 0 : (Long) stored.get("next");
            System.out.println("source resumes at " + next);
        }

        @Override
        public List<SourceRecord> poll() throws InterruptedException {
            Thread.sleep(20);
            String row = Long.toString(next++);
            return List.of(new SourceRecord(TABLE, Map.of("next", next), topic, Schema.STRING_SCHEMA, row, Schema.STRING_SCHEMA, row));
        }
    }

    /** Prints the value of each record. */
    public static final class Sink extends SinkConnector {
        private Map<String, String> configs;

        @Override public String version() { return "1"; }
        @Override public ConfigDef config() { return new ConfigDef(); }
        @Override public Class<? extends Task> taskClass() { return Writer.class; }
        @Override public List<Map<String, String>> taskConfigs(int max) { return List.of(configs); }
        @Override public void start(Map<String, String> configs) { this.configs = configs; }
        @Override public void stop() { }
    }

    /** The task of {@link Sink}. */
    public static final class Writer extends SinkTask {
        @Override public String version() { return "1"; }
        @Override public void start(Map<String, String> configs) { }
        @Override public void stop() { }

        @Override
        public void put(Collection<SinkRecord> records) {
            records.forEach(r -> System.out.println("sink stores " + r.value()));
        }
    }
}
