// A shopping cart that loses no item, whichever zone it was added in. See docs/guides/grpc.md.
//
// usage: cart HOST:PORT CART ITEM
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand"
	"os"
	"sort"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	kv "meridian/kv/v1"
)

// merge returns the sorted union of item and the carts in siblings, which have one item per line.
func merge(siblings []*kv.Sibling, item string) string {
	seen, items := map[string]bool{item: true}, []string{item}
	for _, sibling := range siblings {
		if sibling.Deleted {
			continue
		}
		for _, line := range strings.Split(string(sibling.Value), "\n") {
			if !seen[line] {
				seen[line], items = true, append(items, line)
			}
		}
	}

	sort.Strings(items)
	return strings.Join(items, "\n")
}

// tryAdd replaces all siblings with their merge, unless another write comes first.
func tryAdd(ctx context.Context, client kv.KvClient, cart []byte, item string) (string, error) {
	read, err := client.Get(ctx, &kv.GetRequest{Get: &kv.Get{Key: cart}})
	if err != nil {
		return "", err
	}

	merged := merge(read.Siblings, item)
	put := &kv.Put{Key: cart, Value: []byte(merged), Intent: kv.Intent_INTENT_IF_CONTEXT, Context: read.Context}
	_, err = client.Put(ctx, &kv.PutRequest{Put: put})
	return merged, err
}

// isRetryable also accepts a write that may have been applied, because adding an item twice changes nothing.
func isRetryable(err error) bool {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.Reason == "VERSION_MISMATCH" {
			return true
		}
	}
	return status.Code(err) == codes.Unavailable
}

func add(client kv.KvClient, cart, item string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()

	for attempt := 1; ; attempt++ {
		merged, err := tryAdd(ctx, client, []byte(cart), item)
		if !isRetryable(err) || attempt == 100 {
			return merged, err
		}
		time.Sleep(time.Duration(rand.Intn(100)) * time.Millisecond)
	}
}

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: cart HOST:PORT CART ITEM")
	}
	connection, err := grpc.Dial(os.Args[1], grpc.WithInsecure())
	if err != nil {
		log.Fatal(err)
	}
	defer connection.Close()

	merged, err := add(kv.NewKvClient(connection), os.Args[2], os.Args[3])
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(merged)
}
