import io.lettuce.core.RedisURI;
import io.lettuce.core.cluster.api.sync.RedisAdvancedClusterCommands;
import java.util.List;
import java.util.stream.Collectors;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisClusterClient;

/** Connects Redis Cluster clients with their default settings. Each address is HOST:PORT. */
final class Clients {
    /** Increments a key, and returns its new value. */
    interface Counter {
        long increment(String key);
    }

    static Counter connectCounter(String library, List<String> addresses) {
        return switch (library) {
            case "jedis" -> connectJedis(addresses)::incr;
            case "lettuce" -> connectLettuce(addresses)::incr;
            case "redisson" -> {
                RedissonClient client = connectRedisson(addresses);
                yield key -> client.getAtomicLong(key).incrementAndGet();
            }
            case "redisson-lock" -> {
                RedissonClient client = connectRedisson(addresses);
                yield key -> incrementUnderLock(client, key);
            }
            default -> throw new IllegalArgumentException("unknown library: " + library);
        };
    }

    /** Takes a lock that nobody else wants, and throws unless it is free before and afterwards. */
    private static long incrementUnderLock(RedissonClient client, String key) {
        RLock lock = client.getLock("lock:" + key);
        if (!lock.tryLock()) {
            throw new IllegalStateException("the lock is already taken");
        }
        long value;
        try {
            value = client.getAtomicLong(key).incrementAndGet();
        } finally {
            lock.unlock();
        }
        if (lock.isLocked()) {
            throw new IllegalStateException("the lock has stayed taken");
        }
        return value;
    }

    static RedisClusterClient connectJedis(List<String> addresses) {
        return RedisClusterClient.create(addresses.stream().map(HostAndPort::from).collect(Collectors.toSet()));
    }

    private static RedisAdvancedClusterCommands<String, String> connectLettuce(List<String> addresses) {
        List<RedisURI> nodes = addresses.stream().map(address -> RedisURI.create("redis://" + address)).toList();
        return io.lettuce.core.cluster.RedisClusterClient.create(nodes).connect().sync();
    }

    private static RedissonClient connectRedisson(List<String> addresses) {
        Config config = new Config();
        for (String address : addresses) {
            config.useClusterServers().addNodeAddress("redis://" + address);
        }
        return Redisson.create(config);
    }
}
