import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.stream.Collectors.joining;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.common.exception.CompactedException;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.lock.LockResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.CloseableClient;
import io.etcd.jetcd.support.Observers;
import io.etcd.jetcd.watch.WatchEvent;
import io.grpc.netty.GrpcSslContexts;
import java.io.File;
import java.util.Scanner;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Does the steps of stories.py with jetcd: one line in, one line out. */
public final class Story {
  private final Client client;
  private final KV kv;
  private BlockingQueue<String> responses;
  private long lease;
  private CloseableClient renewals;
  private ByteSequence lock;
  private CompletableFuture<LockResponse> rival;

  private Story() throws Exception {
    var tls =
        GrpcSslContexts.forClient()
            .trustManager(new File("ca.pem"))
            .keyManager(new File("client.pem"), new File("client.key"));
    var builder =
        Client.builder().endpoints(System.getenv("ENDPOINTS").split(",")).sslContext(tls.build());
    if (!System.getenv("LOGIN").isEmpty()) {
      builder.user(bytes(System.getenv("LOGIN"))).password(bytes(System.getenv("PASSWORD")));
    }
    client = builder.build();
    kv = client.getKVClient();
  }

  public static void main(String[] arguments) throws Exception {
    var story = new Story();
    for (var lines = new Scanner(System.in, UTF_8); lines.hasNextLine(); ) {
      try {
        System.out.println(story.step(lines.nextLine().split(" ")));
      } catch (Exception error) {
        System.out.println("error: " + error.getMessage());
      }
    }
    story.client.close();
  }

  private String step(String[] words) throws Exception {
    switch (words[0]) {
      case "put" -> kv.put(bytes(words[1]), bytes(words[2])).get();
      case "get" -> {
        var option = GetOption.builder().withRevision(Long.parseLong(words[2])).build();
        return kv.get(bytes(words[1]), option).get().getKvs().get(0).getValue().toString();
      }
      case "swap" -> {
        var key = bytes(words[1]);
        var done =
            kv.txn()
                .If(new Cmp(key, Cmp.Op.EQUAL, CmpTarget.value(bytes(words[2]))))
                .Then(Op.put(key, bytes(words[3]), PutOption.DEFAULT))
                .Else(Op.get(key, GetOption.DEFAULT))
                .commit()
                .get();
        if (!done.isSucceeded()) {
          return "found " + done.getGetResponses().get(0).getKvs().get(0).getValue();
        }
      }
      case "fill" -> {
        var txn = kv.txn();
        for (int place = Integer.parseInt(words[1]); place < Integer.parseInt(words[2]); place++) {
          var key = rangeKey(place);
          txn.Then(Op.put(bytes(key), bytes(key.repeat(100)), PutOption.DEFAULT));
        }
        txn.commit().get();
      }
      case "range" -> {
        var found =
            kv.get(bytes("ann/r/"), GetOption.builder().isPrefix(true).build()).get().getKvs();
        int right = 0;
        for (int place = 0; place < found.size(); place++) {
          var key = rangeKey(place);
          var pair = found.get(place);
          if (pair.getKey().equals(bytes(key)) && pair.getValue().equals(bytes(key.repeat(100)))) {
            right++;
          }
        }
        return right + " of " + found.size() + " right";
      }
      case "watch" -> {
        return watch(Long.parseLong(words[1]));
      }
      case "events" -> {
        return responses.take();
      }
      case "lease" -> {
        lease = putLeased(words[1], words[2]);
        renewals =
            client
                .getLeaseClient()
                .keepAlive(lease, Observers.<LeaseKeepAliveResponse>observer(renewed -> {}));
      }
      case "revoke" -> {
        renewals.close();
        client.getLeaseClient().revoke(lease).get();
      }
      case "abandon" -> putLeased(words[1], words[2]);
      case "lock" -> lock = client.getLockClient().lock(bytes("ann/lock"), lease).get().getKey();
      case "contend" -> {
        rival = client.getLockClient().lock(bytes("ann/lock"), grant(600));
        try {
          rival.get(2, TimeUnit.SECONDS);
        } catch (TimeoutException waits) {
          return "kept out";
        }
      }
      case "unlock" -> {
        client.getLockClient().unlock(lock).get();
        rival.get();
      }
      default -> throw new IllegalArgumentException("no such step: " + words[0]);
    }
    return "ok";
  }

  private String watch(long revision) {
    var queue = new LinkedBlockingQueue<String>();
    var created = new CompletableFuture<String>();
    var listener =
        Watch.listener(
            response -> {
              if (response.isCreatedNotify()) {
                created.complete("ok");
              } else if (!response.getEvents().isEmpty()) {
                queue.add(
                    response.getEvents().stream().map(Story::describe).collect(joining(", ")));
              }
            },
            error -> {
              // jetcd also reports the broken connections that it mends by itself.
              System.err.println("watch: " + error);
              if (error instanceof CompactedException) {
                queue.add("error: " + error.getMessage());
              }
            });
    var option = WatchOption.builder().isPrefix(true).withRevision(revision).withCreateNotify(true);
    client.getWatchClient().watch(bytes("ann/w/"), option.build(), listener);
    responses = queue;
    return created.join();
  }

  private long grant(long seconds) throws Exception {
    return client.getLeaseClient().grant(seconds).get().getID();
  }

  private long putLeased(String key, String seconds) throws Exception {
    long granted = grant(Long.parseLong(seconds));
    kv.put(bytes(key), bytes("leased"), PutOption.builder().withLeaseId(granted).build()).get();
    return granted;
  }

  private static String describe(WatchEvent event) {
    var pair = event.getKeyValue();
    return event.getEventType() + " " + pair.getKey() + "=" + pair.getValue();
  }

  private static String rangeKey(int place) {
    return "ann/r/%04d".formatted(place);
  }

  private static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }
}
