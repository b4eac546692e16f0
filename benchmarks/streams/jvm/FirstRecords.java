import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.clients.consumer.ConsumerInterceptor;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;

/** Prints `first SECONDS` (since 1970) when a job gets its first records. */
public final class FirstRecords implements ConsumerInterceptor<Object, Object> {
    private static final AtomicBoolean EXPECTED = new AtomicBoolean();

    public static void expect() {
        EXPECTED.set(true);
    }

    @Override
    public ConsumerRecords<Object, Object> onConsume(ConsumerRecords<Object, Object> records) {
        if (!records.isEmpty() && EXPECTED.getAndSet(false)) {
            System.out.println("first " + System.currentTimeMillis() / 1000.0);
        }
        return records;
    }

    @Override
    public void onCommit(Map<TopicPartition, OffsetAndMetadata> offsets) {
    }

    @Override
    public void configure(Map<String, ?> settings) {
    }

    @Override
    public void close() {
    }
}
