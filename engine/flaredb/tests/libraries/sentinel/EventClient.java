import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisException;
import io.lettuce.core.RedisURI;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.masterreplica.MasterReplica;
import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.LinkedHashSet;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import org.redisson.Redisson;
import org.redisson.api.RBlockingQueue;
import org.redisson.api.RTopic;
import org.redisson.api.RedissonClient;
import org.redisson.api.redisnode.RedisNode;
import org.redisson.api.redisnode.RedisNodes;
import org.redisson.config.Config;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.JedisSentinelPool;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.exceptions.JedisException;

/**
 * The clients that leave a node only when Sentinel names another. Each kills its node, and must
 * write again within 10 s. Takes the scenario and the ports of the Sentinels.
 */
final class EventClient {
    private static final String MASTER = "mymaster";
    private static final int ITEMS = 300;
    private static final String USER = "watcher";
    private static final String PASSWORD = "secret";
    /** The rules that CLIENTS.md gives for connections to Sentinels. */
    private static final String RULES = "+sentinel +role +subscribe +ping +client|setinfo "
            + "+client|setname &+* &-* &failover-end* &fix-slave-config";
    private static final JedisClientConfig WATCHER =
            DefaultJedisClientConfig.builder().user(USER).password(PASSWORD).build();

    /** {@code write} sets a key, and returns the INFO of the client's node. */
    private static void failOver(Supplier<String> write) throws InterruptedException {
        // Jedis changes its node as it connects to each Sentinel in the background.
        Thread.sleep(1000);
        long pid = Long.parseLong(write.get().split("process_id:")[1].split("\r")[0]);
        ProcessHandle.of(pid).orElseThrow().destroyForcibly();
        Instant start = Instant.now();
        while (Instant.now().isBefore(start.plusSeconds(10))) {
            try {
                if (!write.get().contains("process_id:" + pid + "\r")) {
                    long millis = Duration.between(start, Instant.now()).toMillis();
                    System.out.println("moved after " + millis + " ms");
                    return;
                }
            } catch (JedisException | RedisException | org.redisson.client.RedisException
                    | CancellationException error) {
                System.err.println(error);
            }
            Thread.sleep(100);
        }
        throw new AssertionError("the client has not moved within 10 s");
    }

    @SuppressWarnings("deprecation")
    private static void jedisPool(Set<HostAndPort> sentinels) throws InterruptedException {
        JedisClientConfig plain = DefaultJedisClientConfig.builder().build();
        try (var pool = new JedisSentinelPool(MASTER, sentinels, plain, WATCHER)) {
            failOver(() -> {
                try (Jedis jedis = pool.getResource()) {
                    jedis.set("a", "1");
                    return jedis.info("server");
                }
            });
        }
    }

    private static void jedis(Set<HostAndPort> sentinels) throws InterruptedException {
        var builder = RedisSentinelClient.builder().masterName(MASTER).sentinels(sentinels);
        try (RedisSentinelClient client = builder.sentinelClientConfig(WATCHER).build()) {
            failOver(() -> {
                client.set("a", "1");
                return client.info("server");
            });
        }
    }

    private static void lettuce(Set<HostAndPort> sentinels) throws InterruptedException {
        RedisURI.Builder uri = RedisURI.builder().withSentinelMasterId(MASTER);
        for (HostAndPort at : sentinels) {
            RedisURI.Builder sentinel = RedisURI.Builder.redis(at.getHost(), at.getPort());
            uri.withSentinel(sentinel.withAuthentication(USER, PASSWORD).build());
        }
        uri.withTimeout(Duration.ofSeconds(2));
        try (RedisClient client = RedisClient.create()) {
            var redis = MasterReplica.connect(client, StringCodec.UTF8, uri.build()).sync();
            failOver(() -> {
                redis.set("a", "1");
                return redis.info("server");
            });
        }
    }

    /** Redisson asks another Sentinel every second, and drops its connections if they disagree. */
    private static void redisson(Set<HostAndPort> sentinels) throws InterruptedException {
        Config config = new Config();
        var servers = config.useSentinelServers().setMasterName(MASTER);
        sentinels.forEach(at -> servers.addSentinelAddress("redis://" + at));
        RedissonClient client = Redisson.create(config);
        try {
            var nodes = client.getRedisNodes(RedisNodes.SENTINEL_MASTER_SLAVE);
            var master = nodes.getMaster().getAddr();
            AtomicInteger taken = new AtomicInteger();
            AtomicInteger heard = new AtomicInteger();
            RBlockingQueue<Integer> queue = client.getBlockingQueue("jobs");
            queue.subscribeOnElements(item -> {
                taken.incrementAndGet();
                return CompletableFuture.completedFuture(null);
            });
            RTopic topic = client.getTopic("news");
            topic.addListener(Integer.class, (channel, item) -> heard.incrementAndGet());
            for (int item = 0; item < ITEMS; item++) {
                queue.add(item);
                topic.publish(item);
                client.getLock("lock").lock();
                client.getLock("lock").unlock();
                if (!nodes.getMaster().getAddr().equals(master)) {
                    throw new AssertionError("failover on a healthy cluster");
                }
                Thread.sleep(50);
            }
            Thread.sleep(1000);
            if (taken.get() != ITEMS || heard.get() != ITEMS) {
                throw new AssertionError(taken + " items and " + heard + " messages of " + ITEMS);
            }
            failOver(() -> {
                client.getBucket("a").set("1");
                var info = nodes.getMaster().info(RedisNode.InfoSection.SERVER);
                return "process_id:" + info.get("process_id") + "\r";
            });
        } finally {
            client.shutdown();
        }
    }

    public static void main(String[] arguments) throws InterruptedException {
        Set<HostAndPort> sentinels = new LinkedHashSet<>();
        for (String port : Arrays.copyOfRange(arguments, 1, arguments.length)) {
            HostAndPort sentinel = new HostAndPort("127.0.0.1", Integer.parseInt(port));
            sentinels.add(sentinel);
            try (Jedis admin = new Jedis(sentinel)) {
                admin.aclSetUser(USER, ("on >" + PASSWORD + " " + RULES).split(" "));
            }
        }
        switch (arguments[0]) {
            case "jedis-pool-sentinel" -> jedisPool(sentinels);
            case "jedis-sentinel" -> jedis(sentinels);
            case "lettuce-replica-sentinel" -> lettuce(sentinels);
            case "redisson-sentinel" -> redisson(sentinels);
            default -> throw new IllegalArgumentException("unknown scenario " + arguments[0]);
        }
    }
}
