// Does the steps of ../stories.py with etcd's Go client: one line in, one line out.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var (
	ctx     = context.Background()
	client  *clientv3.Client
	watch   clientv3.WatchChan
	fleet   []clientv3.WatchChan
	session *concurrency.Session
	mutex   *concurrency.Mutex
	rival   = make(chan error, 1)
)

// must ends the step at an error, which becomes its outcome.
func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func connect() *clientv3.Client {
	files := transport.TLSInfo{TrustedCAFile: "ca.pem", CertFile: "client.pem", KeyFile: "client.key"}
	return must(clientv3.New(clientv3.Config{
		Endpoints: strings.Split(os.Getenv("ENDPOINTS"), ","),
		TLS:       must(files.ClientConfig()),
		Username:  os.Getenv("LOGIN"),
		Password:  os.Getenv("PASSWORD"),
		// Also the time for the first renewal of a lease, which may meet a fault. The default is five seconds.
		DialTimeout: time.Minute,
	}))
}

func startWatch(client *clientv3.Client, revision int64) clientv3.WatchChan {
	started := client.Watch(ctx, "ann/w/", clientv3.WithPrefix(), clientv3.WithRev(revision), clientv3.WithCreatedNotify())
	created := <-started
	check(created.Err())
	return started
}

func nextEvents(watch clientv3.WatchChan) string {
	response, open := <-watch
	if !open {
		return "closed"
	}
	if err := response.Err(); err != nil {
		return "error: " + err.Error()
	}
	var events []string
	for _, event := range response.Events {
		events = append(events, fmt.Sprintf("%s %s=%s", event.Type, event.Kv.Key, event.Kv.Value))
	}
	return strings.Join(events, ", ")
}

func step(words []string) (outcome string) {
	defer func() {
		if err := recover(); err != nil {
			outcome = fmt.Sprint("error: ", err)
		}
	}()
	number := func(place int) int64 { return must(strconv.ParseInt(words[place], 10, 64)) }
	switch words[0] {
	case "put":
		must(client.Put(ctx, words[1], words[2]))
	case "get":
		return string(must(client.Get(ctx, words[1], clientv3.WithRev(number(2)))).Kvs[0].Value)
	case "swap":
		key := words[1]
		done := must(client.Txn(ctx).If(clientv3.Compare(clientv3.Value(key), "=", words[2])).
			Then(clientv3.OpPut(key, words[3])).Else(clientv3.OpGet(key)).Commit())
		if !done.Succeeded {
			return "found " + string(done.Responses[0].GetResponseRange().Kvs[0].Value)
		}
	case "fill":
		var puts []clientv3.Op
		for each := number(1); each < number(2); each++ {
			key := fmt.Sprintf("ann/r/%04d", each)
			puts = append(puts, clientv3.OpPut(key, strings.Repeat(key, 100)))
		}
		must(client.Txn(ctx).Then(puts...).Commit())
	case "range":
		found, right := must(client.Get(ctx, "ann/r/", clientv3.WithPrefix())).Kvs, 0
		for place, pair := range found {
			if key := fmt.Sprintf("ann/r/%04d", place); string(pair.Key) == key && string(pair.Value) == strings.Repeat(key, 100) {
				right++
			}
		}
		return fmt.Sprintf("%d of %d right", right, len(found))
	case "watch":
		watch = startWatch(client, number(1))
	case "events":
		return nextEvents(watch)
	case "fleet":
		for range number(1) {
			fleet = append(fleet, startWatch(connect(), 0))
		}
	case "fleet-events":
		counts := map[string]int{}
		for _, each := range fleet {
			counts[nextEvents(each)]++
		}
		return fmt.Sprint(counts)
	case "lease":
		session = must(concurrency.NewSession(client, concurrency.WithTTL(int(number(2)))))
		must(client.Put(ctx, words[1], "leased", clientv3.WithLease(session.Lease())))
	case "revoke":
		check(session.Close())
	case "abandon":
		must(client.Put(ctx, words[1], "leased", clientv3.WithLease(must(client.Grant(ctx, number(2))).ID)))
	case "lock":
		mutex = concurrency.NewMutex(session, "ann/lock")
		check(mutex.Lock(ctx))
	case "contend":
		other := concurrency.NewMutex(must(concurrency.NewSession(client)), "ann/lock")
		go func() { rival <- other.Lock(ctx) }()
		select {
		case err := <-rival:
			check(err)
		case <-time.After(2 * time.Second):
			return "kept out"
		}
	case "unlock":
		check(mutex.Unlock(ctx))
		check(<-rival)
	default:
		log.Fatal("no such step: ", words[0])
	}
	return "ok"
}

func main() {
	client = connect()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(step(strings.Fields(lines.Text())))
	}
}
