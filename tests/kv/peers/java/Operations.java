import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.Set;
import java.util.function.Consumer;
import java.util.function.IntSupplier;
import org.json.JSONObject;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.ScanIteration;

/**
 * Runs named operations through a Redis Cluster client. Arguments: LIBRARY HOST:PORT...
 *
 * <p>tests/kv/support/peer_clients.py describes what it reads and prints.
 */
final class Operations {
    private static final int KEYS = 100;
    private static final int PAGE_SIZE = 100;

    private static ScanIteration scan;
    private static Set<String> found;

    public static void main(String[] arguments) {
        Map<String, IntSupplier> operations = connect(arguments[0], List.of(arguments).subList(1, arguments.length));
        Scanner input = new Scanner(System.in);
        while (input.hasNextLine()) {
            IntSupplier operation = operations.get(input.nextLine());
            try {
                System.out.println(operation.getAsInt());
            } catch (RuntimeException error) {
                System.out.println(JSONObject.quote(error.toString()));
            }
        }
        System.exit(0); // The clients' threads would keep the process alive.
    }

    private static Map<String, IntSupplier> connect(String library, List<String> addresses) {
        if (!library.equals("jedis")) {
            Clients.Counter counter = Clients.connectCounter(library, addresses);
            return Map.of("write", () -> writeKeys(counter::increment));
        }
        RedisClusterClient jedis = Clients.connectJedis(addresses);
        return Map.of(
            "write", () -> writeKeys(jedis::incr),
            "script", () -> runScript(jedis),
            "begin scan", () -> beginScan(jedis),
            "finish scan", () -> scan.collect(found).size());
    }

    /** Calls write on keys of many slots. */
    private static int writeKeys(Consumer<String> write) {
        for (int number = 0; number < KEYS; number++) {
            write.accept("written:" + number);
        }
        return KEYS;
    }

    private static int runScript(RedisClusterClient jedis) {
        String digest = jedis.scriptLoad("return redis.call('INCRBY', KEYS[1], 1)");
        return writeKeys(key -> jedis.evalsha(digest, 1, key));
    }

    private static int beginScan(RedisClusterClient jedis) {
        scan = jedis.scanIteration(PAGE_SIZE, "scanned:*");
        found = new HashSet<>(scan.nextBatchList());
        return 0;
    }
}
