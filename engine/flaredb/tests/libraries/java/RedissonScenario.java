package scenarios;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static scenarios.Scenarios.HOST;
import static scenarios.Scenarios.TIMEOUT_SECONDS;
import static scenarios.Scenarios.equal;

import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import java.util.stream.IntStream;
import org.redisson.Redisson;
import org.redisson.api.RBatch;
import org.redisson.api.RBlockingQueue;
import org.redisson.api.RBucket;
import org.redisson.api.RFuture;
import org.redisson.api.RLock;
import org.redisson.api.RMap;
import org.redisson.api.RMapCache;
import org.redisson.api.RedissonClient;
import org.redisson.api.map.event.EntryCreatedListener;
import org.redisson.config.Config;

final class RedissonScenario {
  private RedissonScenario() {}

  static String run(List<Integer> ports, boolean isCluster) throws Exception {
    List<RedissonClient> clients = ports.stream().map(port -> connect(port, isCluster)).toList();
    locks(clients.get(0), clients.get(1));
    contend(clients, client -> client.getLock("redisson:lock"));
    contend(clients, client -> client.getFairLock("redisson:fair"));
    contend(clients, client -> client.getReadWriteLock("redisson:rw").writeLock());
    queues(clients.get(1), clients.get(2));
    maps(clients.get(2), clients.get(0));
    mapCache(clients.get(0), clients.get(1));
    return "plain, fair and read-write locks: 90 of 90 guarded increments; queues, maps, batch";
  }

  private static RedissonClient connect(int port, boolean isCluster) {
    Config config = new Config();
    String address = "redis://" + HOST + ":" + port;
    if (isCluster) {
      config.useClusterServers().addNodeAddress(address);
    } else {
      config.useSingleServer().setAddress(address);
    }
    return Redisson.create(config);
  }

  private static void locks(RedissonClient a, RedissonClient b) throws InterruptedException {
    RLock first = a.getLock("redisson:report");
    RLock second = b.getLock("redisson:report");
    first.lock();
    first.lock();
    equal(first.getHoldCount(), 2);
    equal(second.tryLock(100, MILLISECONDS), false);
    first.unlock();
    first.unlock();
    second.lock(200, MILLISECONDS);
    equal(first.tryLock(TIMEOUT_SECONDS, SECONDS), true);
    equal(second.isHeldByCurrentThread(), false);
    equal(second.forceUnlock(), true);
  }

  /** Increments a counter in a way that loses updates unless the lock excludes the others. */
  private static void contend(List<RedissonClient> clients, Function<RedissonClient, RLock> find) {
    clients.get(0).getBucket("redisson:count").set(0);
    Scenarios.inThreads(n -> {
      RLock lock = find.apply(clients.get(n));
      RBucket<Integer> count = clients.get(n).getBucket("redisson:count");
      for (int done = 0; done < 10; done++) {
        lock.lock();
        count.set(count.get() + 1);
        lock.unlock();
      }
    });
    equal(clients.get(0).getBucket("redisson:count").get(), 30);
  }

  private static void queues(RedissonClient a, RedissonClient b) throws Exception {
    RBlockingQueue<Integer> producer = a.getBlockingQueue("redisson:queue");
    RBlockingQueue<Integer> consumer = b.getBlockingQueue("redisson:queue");
    RFuture<Integer> first = consumer.takeAsync();
    List<Integer> jobs = IntStream.range(0, 100).boxed().toList();
    jobs.forEach(producer::add);
    equal(first.get(TIMEOUT_SECONDS, SECONDS), 0);
    equal(consumer.contains(50), true);
    equal(consumer.poll(49), jobs.subList(1, 50));
    equal(consumer.pollLastAndOfferFirstTo("{redisson:queue}:taken", 1, SECONDS), 99);
    equal(producer.readAll(), jobs.subList(50, 99));
    producer.clear();
    equal(consumer.poll(1, SECONDS), null);
    a.<Integer>getPriorityQueue("redisson:priority").addAll(List.of(3, 1, 2));
    equal(b.getPriorityQueue("redisson:priority").readAll(), List.of(1, 2, 3));
  }

  private static void maps(RedissonClient a, RedissonClient b) {
    RMap<String, Integer> first = a.getMap("redisson:map");
    RMap<String, Integer> second = b.getMap("redisson:map");
    equal(first.put("x", 1), null);
    equal(second.putIfAbsent("x", 2), 1);
    equal(second.replace("x", 1, 3), true);
    equal(first.merge("x", 4, Integer::sum), 7);
    equal(second.readAllMap(), Map.of("x", 7));
    equal(first.remove("x"), 7);
    RBatch batch = a.createBatch();
    IntStream.range(0, 100).forEach(n -> batch.getMap("redisson:map").putAsync("key" + n, n));
    equal(batch.execute().getResponses().size(), 100);
    equal(new HashSet<>(second.keySet()).size(), 100);
  }

  private static void mapCache(RedissonClient a, RedissonClient b) throws Exception {
    RMapCache<String, Integer> first = a.getMapCache("redisson:cache");
    RMapCache<String, Integer> second = b.getMapCache("redisson:cache");
    CompletableFuture<String> created = new CompletableFuture<>();
    EntryCreatedListener<String, Integer> listener = event -> created.complete(event.getKey());
    second.addListener(listener);
    first.put("kept", 1, 3600, SECONDS);
    equal(created.get(TIMEOUT_SECONDS, SECONDS), "kept");
    first.put("brief", 2, 100, MILLISECONDS);
    Thread.sleep(200);
    equal(second.readAllMap(), Map.of("kept", 1));
  }
}
