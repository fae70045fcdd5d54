package scenarios;

import static scenarios.Scenarios.HOST;
import static scenarios.Scenarios.INCREMENT;
import static scenarios.Scenarios.TIMEOUT_SECONDS;
import static scenarios.Scenarios.equal;

import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import redis.clients.jedis.AbstractPipeline;
import redis.clients.jedis.AbstractTransaction;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisPubSub;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.Response;
import redis.clients.jedis.StreamEntryID;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.params.SetParams;
import redis.clients.jedis.resps.Tuple;

final class JedisScenario {
  private JedisScenario() {}

  static String run(List<Integer> ports, boolean isCluster) {
    List<UnifiedJedis> clients = ports.stream().map(port -> connect(port, isCluster)).toList();
    dataTypes(clients.get(0), clients.get(1));
    pipelineAndScan(clients.get(1), clients.get(2));
    scripts(clients.get(2), clients.get(0));
    pubSub(clients.get(0), clients.get(1));
    if (!isCluster) {
      transactions(clients);
    }
    return "data types, BLPOP, pipeline, scan, scripts, pub/sub"
        + (isCluster ? "" : ", 30 of 30 watched increments");
  }

  private static UnifiedJedis connect(int port, boolean isCluster) {
    HostAndPort address = new HostAndPort(HOST, port);
    return isCluster ? RedisClusterClient.create(address) : RedisClient.create(address);
  }

  private static void dataTypes(UnifiedJedis a, UnifiedJedis b) {
    equal(a.set("jedis:string", "v", SetParams.setParams().nx().ex(3600)), "OK");
    equal(b.getDel("jedis:string"), "v");
    equal(a.get("jedis:string"), null);
    equal(a.hset("jedis:hash", Map.of("x", "1", "y", "2")), 2L);
    equal(b.hincrByFloat("jedis:hash", "x", 0.5), 1.5);
    equal(b.hgetAll("jedis:hash"), Map.of("x", "1.5", "y", "2"));
    equal(a.sadd("jedis:set", "m", "n"), 2L);
    equal(b.smembers("jedis:set"), Set.of("m", "n"));
    equal(a.zadd("jedis:zset", 2.5, "m"), 1L);
    equal(b.zrangeWithScores("jedis:zset", 0, -1), List.of(new Tuple("m", 2.5)));
    a.xadd("jedis:log", StreamEntryID.NEW_ENTRY, Map.of("f", "1"));
    equal(b.xrange("jedis:log", "-", "+").get(0).getFields(), Map.of("f", "1"));
    CompletableFuture<Void> popped = Scenarios.inThread(
        () -> equal(b.blpop(TIMEOUT_SECONDS, "jedis:list"), List.of("jedis:list", "job")));
    a.rpush("jedis:list", "job");
    popped.join();
  }

  private static void pipelineAndScan(UnifiedJedis a, UnifiedJedis b) {
    try (AbstractPipeline pipeline = a.pipelined()) {
      List<Response<Long>> replies =
          IntStream.range(0, 500).mapToObj(n -> pipeline.incr("jedis:key:" + n % 100)).toList();
      pipeline.sync();
      IntStream.range(0, 500).forEach(n -> equal(replies.get(n).get(), n / 100 + 1L));
    }
    equal(b.scanIteration(20, "jedis:key:*").collect(new HashSet<>()).size(), 100);
  }

  private static void transactions(List<UnifiedJedis> clients) {
    clients.get(0).set("jedis:count", "0");
    Scenarios.inThreads(n -> {
      for (int done = 0; done < 10; ) {
        try (AbstractTransaction transaction = clients.get(n).transaction(false)) {
          transaction.watch("jedis:count");
          int value = Integer.parseInt(clients.get(n).get("jedis:count"));
          transaction.multi();
          transaction.set("jedis:count", String.valueOf(value + 1));
          done += transaction.exec() == null ? 0 : 1;
        }
      }
    });
    equal(clients.get(0).get("jedis:count"), "30");
  }

  private static void scripts(UnifiedJedis a, UnifiedJedis b) {
    String sha = a.scriptLoad(INCREMENT);
    equal(b.evalsha(sha, List.of("jedis:script"), List.of("2")), 2L);
    equal(b.scriptFlush(), "OK");
    equal(a.scriptExists(List.of(sha)), List.of(false));
    equal(a.eval(INCREMENT, List.of("jedis:script"), List.of("3")), 5L);
  }

  private static void pubSub(UnifiedJedis a, UnifiedJedis b) {
    JedisPubSub subscriber = new JedisPubSub() {
      @Override
      public void onSubscribe(String channel, int count) {
        b.publish(channel, "one");
      }

      @Override
      public void onMessage(String channel, String message) {
        equal(message, "one");
        unsubscribe();
      }
    };
    a.subscribe(subscriber, "jedis:news");
  }
}
