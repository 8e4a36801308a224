import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import java.nio.charset.StandardCharsets;
import java.time.Duration;

/** Waits for a lock for up to five minutes. The arguments are the lock's name and an endpoint. */
public final class Contender {
    public static void main(String[] args) throws Exception {
        Client client = Client.builder().endpoints(args[1]).build();
        long lease = client.getLeaseClient().grant(60).get().getID();
        client.getLockClient().lock(ByteSequence.from(args[0], StandardCharsets.UTF_8), lease);

        for (int second = 0; second < 300; second++) {
            client.getLeaseClient().keepAliveOnce(lease);
            Thread.sleep(Duration.ofSeconds(1));
        }
        System.exit(0);
    }
}
