package quorate;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.grpc.Status;
import java.util.List;

/** Uses jetcd with the endpoints in the arguments. {@code software_test.go} runs it. */
final class Main {
  private static final long TTL_SECONDS = 600;
  private static final GetOption PREFIX = GetOption.builder().isPrefix(true).build();

  static void main(String[] endpoints) throws Exception {
    try (Client client = Client.builder().endpoints(endpoints).build()) {
      checkTransactions(client.getKVClient());
      checkLeases(client);
      checkLocks(client);
      checkElections(client);
      checkQuota(client.getKVClient());
      printEvents(client);
    }
  }

  private static void checkTransactions(KV kv) throws Exception {
    var key = bytes("app/colour");
    kv.put(key, bytes("green")).get();

    var isGreen = new Cmp(key, Cmp.Op.EQUAL, CmpTarget.value(bytes("green")));
    var putBlue = Op.put(key, bytes("blue"), PutOption.DEFAULT);
    expect(true, kv.txn().If(isGreen).Then(putBlue).commit().get().isSucceeded());
    expect(false, kv.txn().If(isGreen).Then(putBlue).commit().get().isSucceeded());
    expect(bytes("blue"), kv.get(bytes("app/"), PREFIX).get().getKvs().get(0).getValue());
  }

  private static void checkLeases(Client client) throws Exception {
    long lease = grant(client);
    var leased = PutOption.builder().withLeaseId(lease).build();
    client.getKVClient().put(bytes("worker"), bytes("up"), leased).get();
    expect(TTL_SECONDS, client.getLeaseClient().keepAliveOnce(lease).get().getTTL());
    expect(1L, count(client, "worker"));

    client.getLeaseClient().revoke(lease).get();
    expect(0L, count(client, "worker"));
  }

  private static void checkLocks(Client client) throws Exception {
    var locks = client.getLockClient();
    var held = locks.lock(bytes("lock"), grant(client)).get();
    var waiting = locks.lock(bytes("lock"), grant(client));
    while (count(client, "lock/") < 2) {
      Thread.sleep(20);
    }
    expect(false, waiting.isDone());

    locks.unlock(held.getKey()).get();
    waiting.get();
  }

  private static void checkElections(Client client) throws Exception {
    var elections = client.getElectionClient();
    for (var name : List.of(bytes("first"), bytes("second"))) {
      var won = elections.campaign(bytes("chief"), grant(client), name).get();
      expect(name, elections.leader(bytes("chief")).get().getKv().getValue());
      elections.resign(won.getLeader()).get();
    }
  }

  private static void checkQuota(KV kv) throws Exception {
    var put = kv.put(bytes("full/new"), bytes(""));
    var status = put.handle((_, error) -> Status.fromThrowable(error)).get();
    expect(Status.Code.INVALID_ARGUMENT, status.getCode());
    expect(true, status.getDescription().contains("has reached its quota"));
    kv.put(bytes("full/only"), bytes("updated")).get();
  }

  private static void printEvents(Client client) throws InterruptedException {
    var options = WatchOption.builder().withCreateNotify(true).build();
    client.getWatchClient().watch(bytes("signal"), options, response -> {
      if (response.isCreatedNotify()) {
        IO.println("watching");
      }
      for (var event : response.getEvents()) {
        IO.println("event: " + event.getKeyValue().getValue().toString(UTF_8));
      }
    });

    // The test kills this process.
    Thread.sleep(Long.MAX_VALUE);
  }

  private static long grant(Client client) throws Exception {
    return client.getLeaseClient().grant(TTL_SECONDS).get().getID();
  }

  private static long count(Client client, String prefix) throws Exception {
    return client.getKVClient().get(bytes(prefix), PREFIX).get().getCount();
  }

  private static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  private static void expect(Object expected, Object actual) {
    if (!expected.equals(actual)) {
      throw new AssertionError("expected " + expected + ", but got " + actual);
    }
  }
}
