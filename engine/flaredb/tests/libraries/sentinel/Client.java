import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.api.sync.RedisCommands;

/** Lettuce with Sentinel: kills its node, and must write again. Takes the standalone ports. */
final class Client {
    private static long pid(RedisCommands<String, String> redis) {
        return Long.parseLong(redis.info("server").split("process_id:")[1].split("\r")[0]);
    }

    public static void main(String[] ports) throws InterruptedException {
        RedisURI.Builder uri = RedisURI.builder().withSentinelMasterId("mymaster");
        for (String port : ports) {
            uri.withSentinel("127.0.0.1", Integer.parseInt(port));
        }
        try (RedisClient client = RedisClient.create(uri.build())) {
            RedisCommands<String, String> redis = client.connect().sync();
            redis.set("a", "1");
            long node = pid(redis);
            ProcessHandle.of(node).orElseThrow().destroyForcibly();
            // Lettuce fails a command whose connection is reset, with any server.
            Thread.sleep(500);
            if (redis.incr("a") != 2 || pid(redis) == node) {
                throw new AssertionError("wrong value or node after the failover");
            }
        }
    }
}
