import java.io.IOException;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.json.JSONObject;

/**
 * Sends steady traffic from a Redis Cluster client. Arguments: LIBRARY HOST:PORT...
 *
 * <p>tests/kv/support/cluster_traffic.py describes what it does and prints.
 */
final class Traffic {
    private static final int KEYS = 1000;
    private static final int PAUSE_MILLISECONDS = 10;

    public static void main(String[] arguments) throws InterruptedException {
        String library = arguments[0];
        Clients.Counter counter = Clients.connectCounter(library, List.of(arguments).subList(1, arguments.length));
        CountDownLatch inputClosed = watchInput();
        for (int count = 0; !inputClosed.await(PAUSE_MILLISECONDS, TimeUnit.MILLISECONDS); count++) {
            String key = library + ":" + count % KEYS;
            JSONObject line = new JSONObject().put("key", key);
            long began = System.nanoTime();
            try {
                line.put("value", counter.increment(key));
            } catch (RuntimeException error) {
                line.put("error", describe(error));
            }
            line.put("seconds", (System.nanoTime() - began) / 1e9);
            System.out.println(line);
        }
        System.exit(0); // The clients' threads would keep the process alive.
    }

    /** Includes the causes, because Redisson wraps many exceptions in one that says nothing. */
    private static String describe(Throwable error) {
        if (error.getCause() == null) {
            return error.toString();
        }
        return error + ", caused by " + describe(error.getCause());
    }

    private static CountDownLatch watchInput() {
        CountDownLatch closed = new CountDownLatch(1);
        Thread watcher = new Thread(() -> {
            try {
                System.in.readAllBytes();
            } catch (IOException error) {
                error.printStackTrace();
            }
            closed.countDown();
        });
        watcher.start();
        return closed;
    }
}
