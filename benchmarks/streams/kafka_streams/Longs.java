import java.nio.ByteBuffer;
import org.apache.kafka.common.serialization.Serde;
import org.apache.kafka.common.serialization.Serdes;

/** States as binary numbers. Kafka Streams decodes and encodes a state for every record. */
public final class Longs {
    public static final Serde<long[]> SERDE = Serdes.serdeFrom(
        (topic, numbers) -> numbers == null ? null : encode(numbers),
        (topic, data) -> data == null ? null : decode(data));

    public static long[] of(long... numbers) {
        return numbers;
    }

    private static byte[] encode(long[] numbers) {
        ByteBuffer buffer = ByteBuffer.allocate(numbers.length * Long.BYTES);
        buffer.asLongBuffer().put(numbers);
        return buffer.array();
    }

    private static long[] decode(byte[] data) {
        long[] numbers = new long[data.length / Long.BYTES];
        ByteBuffer.wrap(data).asLongBuffer().get(numbers);
        return numbers;
    }
}
