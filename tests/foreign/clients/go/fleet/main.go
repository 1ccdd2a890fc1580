// The clients of bench/fleet.py, each with a connection, a session, a key and a watch. They have the default
// configuration, but log nothing.
//
// The program prints "ready" when all have joined. A line of input says that their node was killed. The program then
// writes an event through the other nodes, and prints the outcome as JSON.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	members = "members/"
	watched = "event"
	// Few clients join at a time, so that the only crowd is the one after the kill.
	joiningAtOnce = 16
	// Time for a client to notice that its lease has ended.
	grace = 3 * time.Second
	// The longest wait for the watches, and for an answer of the other nodes.
	patience = 2 * time.Minute
)

var (
	size      = flag.Int("clients", 100, "number of clients")
	ttl       = flag.Duration("ttl", 30*time.Second, "time to live of a session")
	endpoints = flag.String("endpoints", "", "the clients' node, and then the others, with commas")
	authority = flag.String("cacert", "", "file of the authority that has signed the nodes' certificate")
	user      = flag.String("user", "", "name to log in with")
	password  = flag.String("password", "", "password of the user")
	ctx       = context.Background()
)

// A fleet records the fate of its clients.
type fleet struct {
	sync.Mutex
	orphans      []string       // The keys of lost sessions.
	endedWatches map[string]int // By the text of the error.
	waiting      int            // Watches that go on, and lack the event.
	current      int            // Watches that have the event.
	lastEventAt  time.Time
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func connect(addresses []string) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{
		Endpoints: addresses,
		TLS:       must(transport.TLSInfo{TrustedCAFile: *authority}.ClientConfig()),
		Username:  *user,
		Password:  *password,
		Logger:    zap.NewNop(),
	}))
}

func (f *fleet) locked(work func()) {
	f.Lock()
	defer f.Unlock()
	work()
}

func (f *fleet) join(client *clientv3.Client, key string) {
	session := must(concurrency.NewSession(client, concurrency.WithTTL(int(ttl.Seconds()))))
	must(client.Put(ctx, key, "", clientv3.WithLease(session.Lease())))
	watch := client.Watch(ctx, watched, clientv3.WithCreatedNotify())
	if first := <-watch; !first.Created || first.Err() != nil {
		log.Fatal("a watch was refused: ", first.Err())
	}
	go f.follow(watch)
	go func() {
		<-session.Done()
		f.locked(func() { f.orphans = append(f.orphans, key) })
	}()
}

func (f *fleet) follow(watch clientv3.WatchChan) {
	reason := "closed without an error"
	var outcome sync.Once
	for response := range watch {
		if err := response.Err(); err != nil {
			reason = err.Error()
		} else if len(response.Events) > 0 {
			outcome.Do(func() { f.locked(func() { f.waiting--; f.current++; f.lastEventAt = time.Now() }) })
		}
	}
	f.locked(func() { f.endedWatches[reason]++ })
	outcome.Do(func() { f.locked(func() { f.waiting-- }) })
}

// insist repeats a request until it succeeds. Its timeout begins short, because an election swallows requests.
func insist(client *clientv3.Client, request clientv3.Op) clientv3.OpResponse {
	for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		limited, cancel := context.WithTimeout(ctx, time.Second/2+time.Since(began)/2)
		response, err := client.Do(limited, request)
		cancel()
		if err == nil || time.Since(began) > patience {
			return must(response, err)
		}
	}
}

func waitUntil(deadline time.Time, condition func() bool) {
	for !condition() && time.Now().Before(deadline) {
		time.Sleep(time.Second)
	}
}

// keysLeft counts the keys after those of lost sessions have expired: a late renewal may have extended their leases.
func (f *fleet) keysLeft(observer *clientv3.Client) int {
	keys := map[string]bool{}
	waitUntil(time.Now().Add(2**ttl), func() bool {
		clear(keys)
		for _, pair := range insist(observer, clientv3.OpGet(members, clientv3.WithPrefix())).Get().Kvs {
			keys[string(pair.Key)] = true
		}
		f.Lock()
		defer f.Unlock()
		for _, key := range f.orphans {
			if keys[key] {
				return false
			}
		}
		return true
	})
	return len(keys)
}

func main() {
	flag.Parse()
	addresses := strings.Split(*endpoints, ",")
	f := fleet{endedWatches: map[string]int{}, waiting: *size}
	var joining sync.WaitGroup
	for first := range joiningAtOnce {
		joining.Go(func() {
			for number := first; number < *size; number += joiningAtOnce {
				f.join(connect(addresses[:1]), fmt.Sprint(members, number))
			}
		})
	}
	joining.Wait()
	observer := connect(addresses[1:])
	f.locked(func() {
		if len(f.orphans)+len(f.endedWatches) > 0 {
			log.Fatalf("before the kill, %d sessions were lost, and these watches: %v", len(f.orphans), f.endedWatches)
		}
	})
	fmt.Println("ready")
	must(bufio.NewReader(os.Stdin).ReadString('\n'))
	killedAt := time.Now()

	insist(observer, clientv3.OpPut(watched, ""))
	// The new leader has given each lease its whole time again.
	time.Sleep(*ttl + grace)
	waitUntil(killedAt.Add(patience), func() bool {
		f.Lock()
		defer f.Unlock()
		return f.waiting == 0
	})
	keys := f.keysLeft(observer)

	f.Lock()
	if f.waiting > 0 || f.current == 0 {
		f.lastEventAt = time.Now()
	}
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{
		"sessions lost":             len(f.orphans),
		"keys lost":                 *size - keys,
		"watches without the event": *size - f.current,
		"errors":                    f.endedWatches,
		"seconds":                   f.lastEventAt.Sub(killedAt).Seconds(),
	}))
}
