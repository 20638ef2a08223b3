import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import org.apache.spark.api.java.function.VoidFunction2;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.DataStreamReader;
import org.apache.spark.sql.streaming.StreamingQuery;

/**
 * Runs Structured Streaming queries that read a topic with failOnDataLoss=true, in Spark's local mode.
 *
 * <p>The settings of a query are bootstrap, input, state (its checkpoint location) and optionally restore (the location
 * of an earlier query, to use instead) and maxOffsetsPerTrigger.
 */
public final class Spark {
    private record Job(StreamingQuery query, String location) {}

    private final Map<String, Job> jobs = new HashMap<>();
    private final SparkSession session = SparkSession.builder().master("local[2]")
        .config("spark.ui.enabled", false).config("spark.driver.host", "127.0.0.1").config("spark.log.level", "WARN")
        .config("spark.sql.streaming.pollingDelay", "200ms").getOrCreate();

    private Spark() {}

    public static void main(String[] args) throws Exception {
        Commands.serve(Path.of(args[0]), new Spark()::handle);
    }

    private void handle(String verb, String name, Map<String, String> settings) throws Exception {
        switch (verb) {
            case "start" -> start(name, settings);
            case "checkpoint" -> jobs.get(name).query.processAllAvailable();
            case "cancel" -> jobs.get(name).query.stop();
            default -> throw new IllegalArgumentException(verb);
        }
        Commands.event(name, verb, jobs.get(name).location);
    }

    private void start(String name, Map<String, String> settings) throws Exception {
        DataStreamReader reader = session.readStream().format("kafka")
            .option("kafka.bootstrap.servers", settings.get("bootstrap")).option("subscribe", settings.get("input"))
            .option("startingOffsets", "earliest").option("failOnDataLoss", true);
        if (settings.containsKey("maxOffsetsPerTrigger")) {
            reader = reader.option("maxOffsetsPerTrigger", settings.get("maxOffsetsPerTrigger"));
        }
        VoidFunction2<Dataset<Row>, Long> report =
            (batch, id) -> batch.collectAsList().forEach(row -> Commands.event(name, "record", row.getString(0)));
        String location = settings.getOrDefault("restore", settings.get("state"));
        StreamingQuery query = reader.load().selectExpr("CAST(value AS STRING)").writeStream()
            .option("checkpointLocation", location).foreachBatch(report).start();
        jobs.put(name, new Job(query, location));
        new Thread(() -> {
            try {
                query.awaitTermination();
            } catch (Exception e) {
                Commands.fail(name, e);
            }
        }).start();
    }
}
