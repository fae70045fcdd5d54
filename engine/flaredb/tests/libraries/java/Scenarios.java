package scenarios;

import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.function.IntConsumer;
import java.util.stream.IntStream;

/**
 * Scenarios for the Java libraries: {@code Scenarios NAME PORT PORT PORT}. See run.sh. A name that
 * ends in "-cluster" selects the library's cluster client.
 */
final class Scenarios {
  static final String HOST = "127.0.0.1";
  static final int TIMEOUT_SECONDS = 90;
  static final String INCREMENT = "return redis.call('incrby', KEYS[1], ARGV[1])";

  private Scenarios() {}

  static void equal(Object actual, Object expected) {
    if (!Objects.equals(actual, expected)) {
      throw new AssertionError("expected " + expected + ", got " + actual);
    }
  }

  /** Runs a task for each of the three ports, at the same time. */
  static void inThreads(IntConsumer task) {
    IntStream.range(0, 3)
        .mapToObj(n -> inThread(() -> task.accept(n)))
        .toList()
        .forEach(CompletableFuture::join);
  }

  static CompletableFuture<Void> inThread(Runnable task) {
    return CompletableFuture.runAsync(task, runnable -> new Thread(runnable).start());
  }

  private static String run(String name, List<Integer> ports) throws Exception {
    boolean isCluster = name.endsWith("-cluster");
    return switch (name.replace("-cluster", "")) {
      case "jedis" -> JedisScenario.run(ports, isCluster);
      case "lettuce" -> LettuceScenario.run(ports, isCluster);
      case "redisson" -> RedissonScenario.run(ports, isCluster);
      case "spring-session" -> SpringSessionScenario.run(ports);
      default -> throw new IllegalArgumentException("unknown scenario " + name);
    };
  }

  public static void main(String[] args) throws Exception {
    // The threads of the clients must not keep the process alive.
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
      error.printStackTrace();
      System.exit(1);
    });
    System.out.println(run(args[0], List.of(args).stream().skip(1).map(Integer::valueOf).toList()));
    System.exit(0);
  }
}
