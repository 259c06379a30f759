import com.google.protobuf.Any;
import com.google.protobuf.ByteString;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.protobuf.UnknownFieldSet;
import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.protobuf.StatusProto;
import java.util.List;
import java.util.TreeSet;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import kv.v1.KvGrpc;
import kv.v1.KvGrpc.KvBlockingStub;
import kv.v1.KvOuterClass.Get;
import kv.v1.KvOuterClass.GetRequest;
import kv.v1.KvOuterClass.GetResponse;
import kv.v1.KvOuterClass.Intent;
import kv.v1.KvOuterClass.Put;
import kv.v1.KvOuterClass.PutRequest;
import kv.v1.KvOuterClass.Sibling;

/** A shopping cart that loses no item, whichever zone it was added in. See docs/guides/grpc.md. */
public final class Cart {
  /** Returns the sorted union of the item and the carts in the siblings, which have one item per line. */
  static String merge(List<Sibling> siblings, String item) {
    TreeSet<String> items = new TreeSet<>(List.of(item));
    for (Sibling sibling : siblings) {
      if (!sibling.getDeleted()) {
        items.addAll(List.of(sibling.getValue().toStringUtf8().split("\n")));
      }
    }
    return String.join("\n", items);
  }

  /** Replaces all siblings with their merge, unless another write comes first. */
  static String tryAdd(KvBlockingStub client, ByteString cart, String item) {
    GetResponse read = client.get(GetRequest.newBuilder().setGet(Get.newBuilder().setKey(cart)).build());
    String merged = merge(read.getSiblingsList(), item);

    Put.Builder put = Put.newBuilder().setKey(cart).setValue(ByteString.copyFromUtf8(merged));
    put.setIntent(Intent.INTENT_IF_CONTEXT).setContext(read.getContext());
    client.put(PutRequest.newBuilder().setPut(put).build());
    return merged;
  }

  /** Returns field 1 of google.rpc.ErrorInfo. Libraries newer than Debian 12's have a class for that message. */
  static String reason(StatusRuntimeException error) throws InvalidProtocolBufferException {
    for (Any detail : StatusProto.fromStatusAndTrailers(error.getStatus(), error.getTrailers()).getDetailsList()) {
      if (detail.getTypeUrl().endsWith("/google.rpc.ErrorInfo")) {
        return UnknownFieldSet.parseFrom(detail.getValue()).getField(1).getLengthDelimitedList().get(0).toStringUtf8();
      }
    }
    return "";
  }

  /** Also accepts a write that may have been applied, because adding an item twice changes nothing. */
  static boolean isRetryable(StatusRuntimeException error) throws InvalidProtocolBufferException {
    return reason(error).equals("VERSION_MISMATCH") || error.getStatus().getCode() == Status.Code.UNAVAILABLE;
  }

  static String add(ManagedChannel channel, String cart, String item) throws Exception {
    KvBlockingStub client = KvGrpc.newBlockingStub(channel).withDeadlineAfter(30, TimeUnit.SECONDS);
    for (int attempt = 1; ; attempt++) {
      try {
        return tryAdd(client, ByteString.copyFromUtf8(cart), item);
      } catch (StatusRuntimeException error) {
        if (!isRetryable(error) || attempt == 100) {
          throw error;
        }
        Thread.sleep(ThreadLocalRandom.current().nextInt(100));
      }
    }
  }

  public static void main(String[] args) throws Exception {
    if (args.length != 3) {
      System.err.println("usage: Cart HOST:PORT CART ITEM");
      System.exit(2);
    }

    ManagedChannel channel = ManagedChannelBuilder.forTarget(args[0]).usePlaintext().build();
    try {
      System.out.println(add(channel, args[1], args[2]));
    } finally {
      channel.shutdownNow();
    }
  }
}
