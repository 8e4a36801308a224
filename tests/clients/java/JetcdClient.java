import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.Lease;
import io.etcd.jetcd.Lock;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.auth.Permission;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import java.io.File;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;

/**
 * What programs do with jetcd: with users, over TLS. tests/black_box/applications/clients.rs gives the arguments.
 *
 * <p>Every operation is checked; the last line says that all of it was done.
 */
public final class JetcdClient {
    private static ByteSequence of(String text) {
        return ByteSequence.from(text, StandardCharsets.UTF_8);
    }

    private static <T> T wait(CompletableFuture<T> future) throws Exception {
        return future.get(30, SECONDS);
    }

    private static void check(boolean holds, Object found) {
        if (!holds) {
            throw new AssertionError(found);
        }
    }

    private static Client connect(String[] args, String user) throws Exception {
        return Client.builder()
            .endpoints("https://127.0.0.1:" + args[0])
            .sslContext(context -> context.trustManager(new File(args[2])))
            .user(of(user))
            .password(of("secret"))
            .build();
    }

    private static void keys(KV kv) throws Exception {
        wait(kv.put(of("app/name"), of("first")));
        ByteSequence value = of("v".repeat(10_000));
        List<CompletableFuture<?>> writes = new ArrayList<>();
        for (int number = 0; number < 300; number++) {
            writes.add(kv.put(of("app/many/" + number), value));
        }
        wait(CompletableFuture.allOf(writes.toArray(CompletableFuture[]::new)));
        ByteSequence prefix = of("app/many/");
        var many = wait(kv.get(prefix, GetOption.builder().isPrefix(true).build()));
        check(many.getCount() == 300 && many.getKvs().get(299).getValue().equals(value), many);
        var gone = wait(kv.delete(prefix, DeleteOption.builder().isPrefix(true).build()));
        check(gone.getDeleted() == 300, gone);

        var txn = wait(kv.txn()
            .If(new Cmp(of("app/name"), Cmp.Op.EQUAL, CmpTarget.value(of("first"))))
            .Then(Op.put(of("app/name"), of("second"), PutOption.DEFAULT))
            .Else(Op.get(of("app/name"), GetOption.DEFAULT))
            .commit());
        check(txn.isSucceeded(), txn);
    }

    private static void watch(Watch watch, KV kv) throws Exception {
        BlockingQueue<WatchEvent> events = new LinkedBlockingQueue<>();
        ByteSequence key = of("app/watched/a");
        // The watch is created asynchronously, so it may start after the first put.
        long next = wait(kv.get(key)).getHeader().getRevision() + 1;
        WatchOption prefix = WatchOption.builder().isPrefix(true).withRevision(next).build();
        try (var watcher = watch.watch(of("app/watched/"), prefix,
                Watch.listener(response -> events.addAll(response.getEvents())))) {
            for (int length : new int[] {1, 100_000, 1_000_000}) {
                wait(kv.put(key, of("v".repeat(length))));
                WatchEvent event = events.poll(30, SECONDS);
                check(event.getKeyValue().getValue().size() == length, event);
            }
            wait(kv.delete(key));
            check(events.poll(30, SECONDS).getEventType() == WatchEvent.EventType.DELETE, events);
        }
    }

    private static void lease(Lease leases, KV kv) throws Exception {
        long lease = wait(leases.grant(60)).getID();
        wait(kv.put(of("app/leased"), of(""), PutOption.builder().withLeaseId(lease).build()));
        check(wait(leases.keepAliveOnce(lease)).getTTL() == 60, lease);
        var left = wait(leases.timeToLive(lease, LeaseOption.builder().withAttachedKeys().build()));
        check(left.getKeys().size() == 1, left);
        wait(leases.revoke(lease));
        check(wait(kv.get(of("app/leased"))).getCount() == 0, "the key outlives its lease");
    }

    private static void lockAndElection(Client client) throws Exception {
        long lease = wait(client.getLeaseClient().grant(60)).getID();
        long other = wait(client.getLeaseClient().grant(60)).getID();
        Lock locks = client.getLockClient();
        ByteSequence held = wait(locks.lock(of("app/lock"), lease)).getKey();
        var waiting = locks.lock(of("app/lock"), other);
        Thread.sleep(200);
        check(!waiting.isDone(), "two hold the lock");
        wait(locks.unlock(held));
        wait(locks.unlock(wait(waiting).getKey()));

        Election election = client.getElectionClient();
        var leader = wait(election.campaign(of("app/job"), lease, of("me"))).getLeader();
        check(wait(election.leader(of("app/job"))).getKv().getValue().equals(of("me")), leader);
        wait(election.proclaim(leader, of("still me")));
        wait(election.resign(leader));
    }

    public static void main(String[] args) throws Exception {
        try (Client root = connect(args, "root")) {
            var auth = root.getAuthClient();
            wait(auth.roleAdd(of("java")));
            wait(auth.roleGrantPermission(of("java"), of("app/"), of("app0"), Permission.Type.READWRITE));
            wait(auth.userAdd(of("java"), of("secret")));
            wait(auth.userGrantRole(of("java"), of("java")));
        }
        try (Client client = connect(args, "java")) {
            KV kv = client.getKVClient();
            keys(kv);
            watch(client.getWatchClient(), kv);
            lease(client.getLeaseClient(), kv);
            lockAndElection(client);
            try {
                wait(kv.put(of("private"), of("x")));
                throw new AssertionError("the key was written");
            } catch (ExecutionException error) {
                check(error.getMessage().contains("permission denied"), error);
            }
        }
        System.out.println("jetcd: all done");
        System.exit(0);
    }
}
