import java.io.FileReader;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.Callable;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * An application with default client settings that runs until it is killed: {@code Steady BOOTSTRAP PROPERTIES_FILE TOPIC
 * [TRANSACTIONAL_IDS]}. It has a producer, a consumer group and optional transactional producers, whose groups and IDs begin with the
 * topic's name. After each step, a job prints {@code @ <job> <key> <milliseconds that it took> <time>}. The key is that of
 * the record that has been acknowledged or committed, or "-" for the consumer. Any error ends the program.
 */
public final class Steady {
    private static final String LARGE = "x".repeat(256 << 10);

    private Steady() {
    }

    public static void main(String[] args) throws Exception {
        Properties settings = new Properties();
        try (FileReader file = new FileReader(args[1])) {
            settings.load(file);
        }
        settings.put("bootstrap.servers", args[0]);
        String topic = args[2];
        String run = Long.toString(System.currentTimeMillis(), 36) + "-";
        AtomicLong count = new AtomicLong();

        KafkaProducer<String, String> producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        repeat("produce", 100, () -> {
            long n = count.incrementAndGet();
            // Large batches take another way between Kagami's nodes.
            producer.send(new ProducerRecord<>(topic, run + n, n % 101 == 0 ? LARGE : "x")).get();
            return run + n;
        });

        KafkaConsumer<String, String> consumer = new KafkaConsumer<>(with(settings, "group.id", topic), new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic));
        repeat("consume", 500, () -> {
            while (consumer.poll(Duration.ofSeconds(1)).isEmpty()) {
                continue;
            }
            consumer.commitSync();
            return "-";
        });

        // The IDs and groups have different coordinators.
        for (int i = 0; i < (args.length > 3 ? Integer.parseInt(args[3]) : 0); i++) {
            String id = topic + "-" + i;
            KafkaProducer<String, String> writer = new KafkaProducer<>(with(settings, "transactional.id", id), new StringSerializer(), new StringSerializer());
            ConsumerGroupMetadata group = groupMetadata(with(settings, "group.id", id));
            writer.initTransactions();
            repeat("transact", 1000, () -> {
                String key = run + count.incrementAndGet();
                writer.beginTransaction();
                writer.send(new ProducerRecord<>(topic, key, "x"));
                writer.sendOffsetsToTransaction(Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(0)), group);
                writer.commitTransaction();
                return key;
            });
        }
    }

    private static Properties with(Properties settings, String key, String value) {
        Properties changed = new Properties();
        changed.putAll(settings);
        changed.put(key, value);
        return changed;
    }

    private static ConsumerGroupMetadata groupMetadata(Properties settings) {
        try (KafkaConsumer<String, String> consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            return consumer.groupMetadata();
        }
    }

    /** Repeats a step in a new thread. The first time is not measured, because it includes the client's start. */
    private static void repeat(String job, long restMillis, Callable<String> step) {
        new Thread(() -> {
            try {
                for (boolean first = true; ; first = false) {
                    long began = System.nanoTime();
                    String key = step.call();
                    long took = first ? 0 : (System.nanoTime() - began) / 1_000_000;
                    System.out.println("@ " + job + " " + key + " " + took + " " + System.currentTimeMillis());
                    Thread.sleep(restMillis);
                }
            } catch (Exception e) {
                e.printStackTrace();
                Runtime.getRuntime().halt(1);
            }
        }).start();
    }
}
