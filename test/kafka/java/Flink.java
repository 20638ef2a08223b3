import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.core.execution.SavepointFormatType;
import org.apache.flink.runtime.execution.ExecutionState;
import org.apache.flink.runtime.executiongraph.AccessExecutionVertex;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.runtime.jobgraph.SavepointRestoreSettings;
import org.apache.flink.runtime.jobmaster.JobResult;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.minicluster.MiniClusterConfiguration;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;

/**
 * Runs Flink jobs that read a topic, in a cluster inside this JVM. A job is not restarted after a failure.
 *
 * <p>The settings of a job are bootstrap, input, state (the directory for its checkpoints, which are all retained) and
 * optionally restore (a checkpoint or savepoint), parallelism, interval (between automatic checkpoints), output (a topic
 * to which the job copies its input exactly once), naming (a TransactionNamingStrategy) and sinkUid (which discards the
 * restored state of the sink).
 */
public final class Flink {
    private record Job(JobID id, String state, CompletableFuture<JobResult> result) {}

    private final Map<String, Job> jobs = new HashMap<>();
    private final MiniCluster cluster;

    private Flink(MiniCluster cluster) {
        this.cluster = cluster;
    }

    public static void main(String[] args) throws Exception {
        Configuration config = Configuration.fromMap(Map.of(
            "rest.bind-port", "0", "rest.bind-address", "127.0.0.1",
            "pekko.ask.timeout", "2 min", "heartbeat.timeout", "5 min", // for a busy machine
            "execution.checkpointing.num-retained", "1000", // has no effect in the configuration of a job
            "taskmanager.memory.managed.size", "16 mb"));
        MiniCluster cluster = new MiniCluster(
            new MiniClusterConfiguration.Builder().setConfiguration(config).setNumSlotsPerTaskManager(12).build());
        cluster.start();
        Commands.serve(Path.of(args[0]), new Flink(cluster)::handle);
    }

    private void handle(String verb, String name, Map<String, String> settings) throws Exception {
        Job job = jobs.get(name);
        String path = "";
        switch (verb) {
            case "start" -> {
                if (!start(name, settings)) {
                    return;
                }
            }
            case "checkpoint" -> path = cluster.triggerCheckpoint(job.id).get();
            case "savepoint" -> {
                path = cluster.stopWithSavepoint(job.id, job.state, false, SavepointFormatType.CANONICAL).get();
                job.result.get();
            }
            case "cancel" -> {
                cluster.cancelJob(job.id).get();
                job.result.get();
            }
            default -> throw new IllegalArgumentException(verb);
        }
        Commands.event(name, verb, path);
    }

    /** Returns true once all tasks run, which is after they have repeated the commits of a restored checkpoint. */
    private boolean start(String name, Map<String, String> settings) throws Exception {
        JobGraph graph = graph(name, settings);
        JobID id = cluster.submitJob(graph).get().getJobID();
        CompletableFuture<JobResult> result = cluster.requestJobResult(id);
        result.thenAccept(r -> r.getSerializedThrowable().ifPresent(t -> Commands.fail(name, t)));
        jobs.put(name, new Job(id, "file://" + settings.get("state"), result));
        for (; !result.isDone(); Thread.sleep(100)) {
            int tasks = 0;
            int running = 0;
            for (AccessExecutionVertex task : cluster.getExecutionGraph(id).get().getAllExecutionVertices()) {
                tasks++;
                running += task.getExecutionState() == ExecutionState.RUNNING ? 1 : 0;
            }
            if (tasks > 0 && running == tasks) {
                return true;
            }
        }
        return false;
    }

    private static JobGraph graph(String name, Map<String, String> settings) {
        StreamExecutionEnvironment env = new StreamExecutionEnvironment(Configuration.fromMap(Map.of(
            "parallelism.default", settings.getOrDefault("parallelism", "1"),
            "restart-strategy.type", "none",
            "execution.checkpointing.interval", settings.getOrDefault("interval", "1h"),
            "execution.checkpointing.min-pause", settings.getOrDefault("interval", "1h"),
            "execution.checkpointing.dir", "file://" + settings.get("state"),
            "execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION")));
        KafkaSource<String> source = KafkaSource.<String>builder()
            .setBootstrapServers(settings.get("bootstrap"))
            .setTopics(settings.get("input"))
            .setProperty("isolation.level", "read_committed")
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        DataStream<String> values = env.fromSource(source, WatermarkStrategy.noWatermarks(), "input").uid("input").map(value -> {
            Commands.event(name, "record", value);
            return value;
        });
        String output = settings.get("output");
        if (output == null) {
            values.sinkTo(new DiscardingSink<>());
        } else {
            // The keys spread each task's transaction over all partitions.
            values.sinkTo(KafkaSink.<String>builder()
                .setBootstrapServers(settings.get("bootstrap"))
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix(output)
                .setTransactionNamingStrategy(TransactionNamingStrategy.valueOf(settings.getOrDefault("naming", "INCREMENTING")))
                .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder().setTopic(output)
                    .setKeySerializationSchema(new SimpleStringSchema()).setValueSerializationSchema(new SimpleStringSchema()).build())
                .build()).uid(settings.getOrDefault("sinkUid", "output"));
        }
        JobGraph graph = env.getStreamGraph().getJobGraph();
        if (settings.containsKey("restore")) {
            graph.setSavepointRestoreSettings(SavepointRestoreSettings.forPath(settings.get("restore"), settings.containsKey("sinkUid")));
        }
        return graph;
    }
}
