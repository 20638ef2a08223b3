import io.debezium.config.Configuration;
import io.debezium.relational.history.SchemaHistoryListener;
import io.debezium.storage.kafka.history.KafkaSchemaHistory;
import java.io.FileReader;
import java.io.Reader;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.Properties;

/**
 * Starts as a Debezium connector does: it recovers the schema history and prints each statement. It then stores more.
 * The arguments are a file with the connector's configs, and the statements to store.
 */
public final class History extends KafkaSchemaHistory {
    private History() {
    }

    public static void main(String[] args) throws Exception {
        Properties configs = new Properties();
        try (Reader file = new FileReader(args[0], StandardCharsets.UTF_8)) {
            configs.load(file);
        }
        History history = new History();
        history.configure(Configuration.from(configs), null, SchemaHistoryListener.NOOP, true);
        history.start();
        try {
            if (history.exists()) {
                history.recoverRecords(r -> System.out.println(r.document().getString("ddl")));
            }
            for (int i = 1; i < args.length; i++) {
                history.record(Map.of("server", "db"), Map.of("position", i), "db", args[i]);
            }
        } finally {
            history.stop();
        }
    }
}
