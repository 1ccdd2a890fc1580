package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand"
	"os"
	"sync"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
	"golang.org/x/time/rate"
)

// finishWithin bounds the last requests, and the time in which the watch on each member must reach the last revision.
const finishWithin = time.Minute

var traffics = map[string]traffic.Traffic{"etcd": traffic.EtcdPutDeleteLease, "kubernetes": traffic.Kubernetes}

func record(logger *zap.Logger, arguments []string) error {
	flags := flag.NewFlagSet("record", flag.ExitOnError)
	name := flags.String("traffic", "etcd", "etcd or kubernetes")
	seed := flags.Int64("seed", 1, "seed of the clients' choices")
	period := flags.Duration("compact-every", traffic.CompactionDefault.Period, "time between compactions")
	flags.DurationVar(&traffic.RequestTimeout, "request-timeout", traffic.RequestTimeout, "deadline of a request")
	_ = flags.Parse(arguments)
	kind := traffics[*name]
	if kind == nil || flags.NArg() < 2 {
		return errors.New("record needs a known traffic, a folder and endpoints")
	}
	folder, endpoints := flags.Arg(0), flags.Args()[1:]
	rand.Seed(*seed) // etcd's traffic draws from the global source.

	ctx := context.Background()
	finish := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		close(finish)
		time.Sleep(finishWithin)
		log.Fatalf("a request or a watch has not finished within %s", finishWithin)
	}()

	clients := client.NewSet(identity.NewIDProvider(), time.Now())
	if err := traffic.CheckEmptyDatabaseAtStart(ctx, logger, endpoints, clients); err != nil {
		return err
	}
	lastRevision, watched := make(chan int64, 1), make(chan error, 1)
	go func() {
		watched <- client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg: logger, Endpoints: endpoints, MaxRevisionChan: lastRevision, ClientSet: clients,
		})
	}()
	if err := runTraffic(ctx, logger, kind, *period, endpoints, clients, finish); err != nil {
		return err
	}

	// The model needs a last write that succeeds.
	last, err := clients.NewClient(endpoints)
	if err != nil {
		return err
	}
	put, err := last.Put(ctx, "last", "write")
	if err != nil {
		return fmt.Errorf("the last write: %w", err)
	}
	lastRevision <- put.Header.Revision
	watchErr := <-watched

	history, err := report.NewTestReport(logger, folder, nil, &report.TrafficDetail{
		ExpectUniqueRevision: kind.ExpectUniqueRevision(),
	})
	if err != nil {
		return err
	}
	history.SetClientReports(clients.Reports())
	return errors.Join(watchErr, history.SaveEtcdData())
}

// runTraffic returns when all clients have seen that finish is closed.
func runTraffic(ctx context.Context, logger *zap.Logger, kind traffic.Traffic, compactEvery time.Duration,
	endpoints []string, clients *client.ClientSet, finish <-chan struct{},
) error {
	var running sync.WaitGroup
	defer running.Wait()
	load, watches := traffic.KeyValueMedium, traffic.WatchDefault
	limiter := rate.NewLimiter(rate.Limit(load.MaximalQPS), int(load.MaximalQPS))
	keys, objects := traffic.NewKeyStore(10, "key"), traffic.NewKubernetesStorage()
	return errors.Join(
		traffic.SimulateKeyValueTraffic(ctx, &running, &load, endpoints, clients, kind, traffic.RunTrafficLoopParam{
			QPSLimiter: limiter, KeyStore: keys, Storage: objects, Finish: finish,
			IDs: clients.IdentityProvider(), LeaseIDStorage: identity.NewLeaseIDStorage(),
			NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(load.MaxNonUniqueRequestConcurrency),
		}),
		traffic.SimulateWatchTraffic(ctx, &running, &watches, endpoints, clients, kind, traffic.RunWatchLoopParam{
			QPSLimiter: limiter, KeyStore: keys, Storage: objects, Finish: finish, Config: watches, Logger: logger,
		}),
		traffic.SimulateCompactionTraffic(ctx, &running, nil, endpoints, clients, kind, traffic.RunCompactLoopParam{
			Period: compactEvery, Finish: finish,
		}),
	)
}
