import java.util.Map;
import org.apache.kafka.streams.state.RocksDBConfigSetter;
import org.rocksdb.BlockBasedTableConfig;
import org.rocksdb.Cache;
import org.rocksdb.LRUCache;
import org.rocksdb.Options;

/** Gives half of the state memory to a shared block cache, and half to the four write buffers. */
public final class SmallCache implements RocksDBConfigSetter {
    private static final Cache BLOCKS = new LRUCache(Run.SMALL_CACHE_BYTES / 2);

    @Override
    public void setConfig(String store, Options options, Map<String, Object> settings) {
        BlockBasedTableConfig table = (BlockBasedTableConfig) options.tableFormatConfig();
        options.setTableFormatConfig(table.setBlockCache(BLOCKS));
        options.setWriteBufferSize(Run.SMALL_CACHE_BYTES / 8);
    }

    @Override
    public void close(String store, Options options) {
    }
}
