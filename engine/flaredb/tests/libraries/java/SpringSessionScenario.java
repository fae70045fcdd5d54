package scenarios;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.springframework.session.FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME;
import static scenarios.Scenarios.HOST;
import static scenarios.Scenarios.TIMEOUT_SECONDS;
import static scenarios.Scenarios.equal;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.springframework.context.ApplicationEvent;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.RedisKeyExpiredEvent;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.listener.KeyExpirationEventMessageListener;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.data.redis.RedisIndexedSessionRepository.RedisSession;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisIndexedHttpSession;
import org.springframework.session.events.AbstractSessionEvent;

/**
 * Runs two instances of an application, on two nodes. Each must receive every event once, including
 * those for keys on the third node, to which no client sends CONFIG SET.
 */
final class SpringSessionScenario {
  private static final int SESSIONS = 30;
  private static final int KEYS = 10;
  private static final String KEY_PREFIX = "spring-data:";

  @EnableRedisIndexedHttpSession
  static final class Defaults {}

  private record App(
      RedisIndexedSessionRepository sessions,
      StringRedisTemplate redis,
      BlockingQueue<String> events) {}

  private SpringSessionScenario() {}

  static String run(List<Integer> ports) throws InterruptedException {
    List<App> apps = List.of(start(ports.get(0)), start(ports.get(1)));
    Set<String> expected = new HashSet<>();
    List<String> ids = new ArrayList<>();
    for (int n = 0; n < SESSIONS; n++) {
      RedisSession session = apps.get(n % 2).sessions.createSession();
      session.setAttribute(PRINCIPAL_NAME_INDEX_NAME, "alice");
      session.setAttribute("number", n);
      apps.get(n % 2).sessions.save(session);
      ids.add(session.getId());
      expected.add("SessionCreatedEvent " + session.getId());
    }
    equal(apps.get(0).sessions.findByPrincipalName("alice").keySet(), Set.copyOf(ids));

    Set<String> remaining = new HashSet<>();
    for (int n = 0; n < SESSIONS; n++) {
      RedisIndexedSessionRepository sessions = apps.get((n + 1) % 2).sessions;
      RedisSession session = sessions.findById(ids.get(n));
      equal(session.getAttribute("number"), n);
      if (n % 3 == 0) {
        sessions.deleteById(session.getId());
        expected.add("SessionDeletedEvent " + session.getId());
      } else if (n % 3 == 1) {
        session.setMaxInactiveInterval(Duration.ofSeconds(1));
        sessions.save(session);
        expected.add("SessionExpiredEvent " + session.getId());
      } else {
        // A login changes the ID. Its RENAME must not be reported as a deletion.
        remaining.add(session.changeSessionId());
        sessions.save(session);
      }
    }
    // No client reads these keys, so only active expiry can report them.
    for (int n = 0; n < KEYS; n++) {
      apps.get(0).redis.opsForValue().set(KEY_PREFIX + n, "v", Duration.ofSeconds(1));
      expected.add("RedisKeyExpiredEvent " + KEY_PREFIX + n);
    }

    for (App app : apps) {
      receiveOnce(app.events, expected);
      equal(app.sessions.findByPrincipalName("alice").keySet(), remaining);
      ids.forEach(id -> equal(app.sessions.findById(id), null));
    }
    return "2 instances, each event once: %d sessions, %d deleted, %d expired; %d expired keys"
        .formatted(SESSIONS, SESSIONS / 3, SESSIONS / 3, KEYS);
  }

  private static App start(int port) {
    BlockingQueue<String> events = new LinkedBlockingQueue<>();
    AnnotationConfigApplicationContext context = new AnnotationConfigApplicationContext();
    context.registerBean(
        LettuceConnectionFactory.class, () -> new LettuceConnectionFactory(HOST, port));
    context.register(Defaults.class);
    context.addApplicationListener(event -> collect(event, events));
    context.refresh();
    // Started earlier, this listener would enable all events before Spring Session selects its own.
    context.registerBean(KeyExpirationEventMessageListener.class);
    context.getBean(KeyExpirationEventMessageListener.class);
    return new App(
        context.getBean(RedisIndexedSessionRepository.class),
        new StringRedisTemplate(context.getBean(LettuceConnectionFactory.class)),
        events);
  }

  private static void collect(ApplicationEvent event, BlockingQueue<String> events) {
    String type = event.getClass().getSimpleName();
    if (event instanceof AbstractSessionEvent session) {
      events.add(type + " " + session.getSessionId());
    } else if (event instanceof RedisKeyExpiredEvent<?> expired) {
      String key = new String(expired.getSource());
      if (key.startsWith(KEY_PREFIX)) {
        events.add(type + " " + key);
      }
    }
  }

  /** Requires each of the expected events once, in any order, and then none for two seconds. */
  private static void receiveOnce(BlockingQueue<String> events, Set<String> expected)
      throws InterruptedException {
    Set<String> missing = new HashSet<>(expected);
    String event;
    while ((event = events.poll(missing.isEmpty() ? 2 : TIMEOUT_SECONDS, SECONDS)) != null) {
      if (!missing.remove(event)) {
        throw new AssertionError((expected.contains(event) ? "duplicate " : "unexpected ") + event);
      }
    }
    if (!missing.isEmpty()) {
      throw new AssertionError("timed out waiting for " + missing);
    }
  }
}
