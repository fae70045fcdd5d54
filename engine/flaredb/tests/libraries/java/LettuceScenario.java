package scenarios;

import static java.util.concurrent.TimeUnit.SECONDS;
import static scenarios.Scenarios.HOST;
import static scenarios.Scenarios.INCREMENT;
import static scenarios.Scenarios.TIMEOUT_SECONDS;
import static scenarios.Scenarios.equal;

import io.lettuce.core.KeyValue;
import io.lettuce.core.Range;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisFuture;
import io.lettuce.core.RedisURI;
import io.lettuce.core.ScanArgs;
import io.lettuce.core.ScanIterator;
import io.lettuce.core.ScoredValue;
import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.SetArgs;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.api.sync.RedisCommands;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.api.StatefulRedisClusterConnection;
import io.lettuce.core.cluster.api.async.RedisClusterAsyncCommands;
import io.lettuce.core.cluster.api.sync.RedisClusterCommands;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import io.lettuce.core.pubsub.StatefulRedisPubSubConnection;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;

final class LettuceScenario {
  private record Client(
      RedisClusterCommands<String, String> sync,
      RedisClusterAsyncCommands<String, String> async,
      StatefulRedisPubSubConnection<String, String> subscriber) {}

  private LettuceScenario() {}

  static String run(List<Integer> ports, boolean isCluster) throws Exception {
    List<Client> clients = ports.stream().map(port -> connect(port, isCluster)).toList();
    dataTypes(clients.get(0).sync, clients.get(1).sync);
    pipelineAndScan(clients.get(1), clients.get(2));
    scripts(clients.get(2).sync, clients.get(0).sync);
    pubSub(clients.get(0), clients.get(1));
    if (!isCluster) {
      Scenarios.inThreads(n -> increment((RedisCommands<String, String>) clients.get(n).sync));
      equal(clients.get(0).sync.get("lettuce:count"), "30");
    }
    return "data types, BLPOP, pipeline, scan, scripts, pub/sub"
        + (isCluster ? "" : ", 30 of 30 watched increments");
  }

  private static Client connect(int port, boolean isCluster) {
    if (isCluster) {
      RedisClusterClient client = RedisClusterClient.create(RedisURI.create(HOST, port));
      StatefulRedisClusterConnection<String, String> connection = client.connect();
      return new Client(connection.sync(), connection.async(), client.connectPubSub());
    }
    RedisClient client = RedisClient.create(RedisURI.create(HOST, port));
    StatefulRedisConnection<String, String> connection = client.connect();
    return new Client(connection.sync(), connection.async(), client.connectPubSub());
  }

  private static void dataTypes(
      RedisClusterCommands<String, String> a, RedisClusterCommands<String, String> b) {
    equal(a.set("lettuce:string", "v", SetArgs.Builder.nx().ex(3600)), "OK");
    equal(b.getdel("lettuce:string"), "v");
    equal(a.mset(Map.of("lettuce:a", "1", "lettuce:b", "2")), "OK");
    equal(b.del("lettuce:a", "lettuce:b", "lettuce:string"), 2L);
    equal(a.hset("lettuce:hash", Map.of("x", "1", "y", "2")), 2L);
    equal(b.hincrbyfloat("lettuce:hash", "x", 0.5), 1.5);
    equal(b.hgetall("lettuce:hash"), Map.of("x", "1.5", "y", "2"));
    equal(a.sadd("lettuce:set", "m", "n"), 2L);
    equal(b.smembers("lettuce:set"), Set.of("m", "n"));
    equal(a.zadd("lettuce:zset", 2.5, "m"), 1L);
    equal(b.zrangeWithScores("lettuce:zset", 0, -1), List.of(ScoredValue.just(2.5, "m")));
    a.xadd("lettuce:log", Map.of("f", "1"));
    equal(b.xrange("lettuce:log", Range.unbounded()).get(0).getBody(), Map.of("f", "1"));
    KeyValue<String, String> job = KeyValue.just("lettuce:list", "job");
    CompletableFuture<Void> popped =
        Scenarios.inThread(() -> equal(b.blpop(TIMEOUT_SECONDS, job.getKey()), job));
    a.rpush(job.getKey(), job.getValue());
    popped.join();
  }

  private static void pipelineAndScan(Client a, Client b) throws Exception {
    List<RedisFuture<Long>> replies =
        IntStream.range(0, 500).mapToObj(n -> a.async.incr("lettuce:key:" + n % 100)).toList();
    for (int n = 0; n < 500; n++) {
      equal(replies.get(n).get(), n / 100 + 1L);
    }
    ScanArgs pattern = ScanArgs.Builder.matches("lettuce:key:*").limit(20);
    equal(ScanIterator.scan(b.sync, pattern).stream().distinct().count(), 100L);
  }

  /** Adds one ten times, with WATCH and MULTI. */
  private static void increment(RedisCommands<String, String> client) {
    client.set("lettuce:count", "0", SetArgs.Builder.nx());
    for (int done = 0; done < 10; ) {
      client.watch("lettuce:count");
      int value = Integer.parseInt(client.get("lettuce:count"));
      client.multi();
      client.set("lettuce:count", String.valueOf(value + 1));
      done += client.exec().wasDiscarded() ? 0 : 1;
    }
  }

  private static void scripts(
      RedisClusterCommands<String, String> a, RedisClusterCommands<String, String> b) {
    String[] keys = {"lettuce:script"};
    String sha = a.scriptLoad(INCREMENT);
    equal(b.evalsha(sha, ScriptOutputType.INTEGER, keys, "2"), 2L);
    equal(b.scriptFlush(), "OK");
    equal(a.scriptExists(sha), List.of(false));
    equal(a.eval(INCREMENT, ScriptOutputType.INTEGER, keys, "3"), 5L);
  }

  private static void pubSub(Client a, Client b) throws Exception {
    CompletableFuture<String> received = new CompletableFuture<>();
    a.subscriber.addListener(new RedisPubSubAdapter<>() {
      @Override
      public void message(String channel, String message) {
        received.complete(message);
      }
    });
    a.subscriber.sync().subscribe("lettuce:news");
    b.sync.publish("lettuce:news", "one");
    equal(received.get(TIMEOUT_SECONDS, SECONDS), "one");
  }
}
