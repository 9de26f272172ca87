import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.ClientBuilder;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.WatchOption;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicReference;

/**
 * Makes the calls of the group {@code judge} with the Java client jetcd. groups/clusters/judge/worker.go describes the
 * orders and the responses.
 */
public final class Judged {
    private static final long LOCK_TTL_SECS = 60;
    private static final Map<String, Client> CLIENTS = new ConcurrentHashMap<>();

    private Judged() {}

    public static void main(String[] arguments) {
        new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8)).lines().forEach(line -> {
            String[] words = line.split(" ");
            CompletableFuture.completedFuture(words).thenCompose(Judged::obey).whenComplete((response, error) ->
                System.out.println(words[0] + (error == null ? " ok" : " error " + error.toString().replace('\n', ' '))));
        });
        System.exit(0);
    }

    private static CompletableFuture<?> obey(String[] words) {
        Client client = CLIENTS.get(words[1]);
        ByteSequence key = Checks.bytes(words[3]);
        return switch (words[2]) {
            case "connect" -> connect(words);
            case "put" -> client.getKVClient().put(key, random(Integer.parseInt(words[4])));
            case "get" -> client.getKVClient().get(key);
            case "list" -> client.getKVClient().get(key, GetOption.builder().isPrefix(true).build());
            case "lock" -> client.getLeaseClient().grant(LOCK_TTL_SECS)
                .thenCompose(lease -> client.getLockClient().lock(key, lease.getID()))
                .thenCompose(held -> client.getLockClient().unlock(held.getKey()));
            case "renew" -> client.getLeaseClient().keepAliveOnce(Long.parseLong(words[3]));
            case "watch" -> watch(client, words[0], key);
            default -> throw new IllegalArgumentException(words[2]);
        };
    }

    private static CompletableFuture<?> connect(String[] words) {
        ClientBuilder builder = Client.builder().endpoints(words[3].split(","));
        if (words.length > 5) {
            builder.user(Checks.bytes(words[5])).password(Checks.bytes(words[6]));
        }
        CLIENTS.put(words[1], builder.build());
        return CompletableFuture.completedFuture(null);
    }

    /** The client reports errors after which it resumes the watch. Only the watch's completion is final. */
    private static CompletableFuture<?> watch(Client client, String order, ByteSequence key) {
        CompletableFuture<?> ended = new CompletableFuture<>();
        AtomicReference<Throwable> last = new AtomicReference<>(new IllegalStateException("the watch is complete"));
        client.getWatchClient().watch(key, WatchOption.builder().withPrevKV(true).build(), Watch.listener(
            response -> response.getEvents().forEach(event -> System.out.println(
                order + " event " + event.getKeyValue().getValue().toString(StandardCharsets.ISO_8859_1).split(" ", 2)[0])),
            last::set,
            () -> ended.completeExceptionally(last.get())));
        return ended;
    }

    private static ByteSequence random(int size) {
        byte[] value = new byte[size];
        ThreadLocalRandom.current().nextBytes(value);
        return ByteSequence.from(value);
    }
}
