import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.state.Stores;

/**
 * Counts how often each value occurs in the topic {@code <application.id>-input}, and writes the counts to
 * {@code <application.id>-output}. It uses a repartition topic and a changelog. The arguments are Kafka Streams
 * configs, as {@code key=value}. With {@code count.step}, each occurrence counts that many times, as in a bad version.
 */
public final class WordCount {
    private WordCount() {
    }

    public static void main(String[] args) {
        Properties configs = new Properties();
        for (String arg : args) {
            String[] pair = arg.split("=", 2);
            configs.setProperty(pair[0], pair[1]);
        }
        String id = configs.getProperty("application.id");
        long step = Long.parseLong(configs.getProperty("count.step", "1"));
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream(id + "-input", Consumed.with(Serdes.String(), Serdes.String()))
            .groupBy((key, word) -> word, Grouped.with("words", Serdes.String(), Serdes.String()))
            .aggregate(() -> 0L, (word, value, count) -> count + step,
                Materialized.<String, Long>as(Stores.inMemoryKeyValueStore("counts")).withValueSerde(Serdes.Long()))
            .toStream()
            .to(id + "-output", Produced.with(Serdes.String(), Serdes.Long()));
        new KafkaStreams(builder.build(), configs).start();
    }
}
