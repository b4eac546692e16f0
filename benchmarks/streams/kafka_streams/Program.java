import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.TopologyConfig;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.state.BuiltInDslStoreSuppliers.InMemoryDslStoreSuppliers;

/** Starts a job in Kafka Streams, with settings for throughput. */
public final class Program {
    public static AutoCloseable start(Run run) {
        Properties settings = settings(run);
        StreamsBuilder builder = new StreamsBuilder(new TopologyConfig(new StreamsConfig(settings)));
        Jobs.build(run, builder);
        KafkaStreams streams = new KafkaStreams(builder.build(settings), settings);
        streams.setGlobalStateRestoreListener(new RestoreClock());
        streams.setUncaughtExceptionHandler(error -> {
            Main.fail(error);
            return StreamThreadExceptionResponse.SHUTDOWN_APPLICATION;
        });
        streams.start();
        return () -> streams.close(CloseOptions.groupMembershipOperation(
            CloseOptions.GroupMembershipOperation.LEAVE_GROUP));
    }

    private static Properties settings(Run run) {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", run.bootstrap());
        settings.put("application.id", run.name());
        settings.put("state.dir", run.folder());
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("num.stream.threads", run.threads());
        if (run.job().startsWith("live-")) {
            return settings;  // It commits every 100 ms, as flowlog does.
        }
        // Each commit flushes the caches, so the default of 100 would be slower.
        settings.put("commit.interval.ms", 1000);
        settings.put("transaction.timeout.ms", 60_000);
        settings.put("topology.optimization", "all");
        settings.put("statestore.cache.max.bytes", run.hasSmallCache() ? 0 : 256 << 20);
        if (run.hasSmallCache()) {
            settings.put("rocksdb.config.setter", SmallCache.class);
        }
        if (run.onHeap()) {
            settings.put("dsl.store.suppliers.class", InMemoryDslStoreSuppliers.class);
        }
        Run.PRODUCER.forEach((name, value) -> settings.put("producer." + name, value));
        Run.CONSUMER.forEach((name, value) -> settings.put("main.consumer." + name, value));
        return settings;
    }
}
