// Package embed has the names of etcd's package that Kubernetes' tests use. In place of an embedded etcd, it starts
// the program in the variable JUDGED_PROGRAM with etcd's flags.
package embed

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// Config has the settings of a single member.
type Config struct {
	Name, Dir, InitialCluster             string
	ListenClientUrls, AdvertiseClientUrls []url.URL
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	WatchProgressNotifyInterval           time.Duration

	// These have no effect.
	UnsafeNoFsync    bool
	ZapLoggerBuilder any
	ClientTLSInfo    noTLS
}

type noTLS struct{}

func (noTLS) ClientConfig() (*tls.Config, error) { return nil, nil }

func NewZapLoggerBuilder(any) any { return nil }

func NewConfig() *Config {
	return &Config{Name: "judged", WatchProgressNotifyInterval: 10 * time.Minute}
}

func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + c.AdvertisePeerUrls[0].String()
}

// Etcd is a process that serves. It is also its own Server and Cluster, of which the tests need little.
type Etcd struct {
	Server    *Etcd
	clientURL string
	process   *os.Process
	ended     chan struct{}
}

// StartEtcd returns once the program serves.
func StartEtcd(c *Config) (*Etcd, error) {
	command := exec.Command(os.Getenv("JUDGED_PROGRAM"),
		"--name="+c.Name,
		"--data-dir="+c.Dir,
		"--initial-cluster="+c.InitialCluster,
		"--listen-client-urls="+c.ListenClientUrls[0].String(),
		"--advertise-client-urls="+c.AdvertiseClientUrls[0].String(),
		"--listen-peer-urls="+c.ListenPeerUrls[0].String(),
		"--initial-advertise-peer-urls="+c.AdvertisePeerUrls[0].String(),
		"--watch-progress-notify-interval="+c.WatchProgressNotifyInterval.String(),
		"--log-level=error",
	)
	command.Stderr = os.Stderr
	// A test that panics or runs out of time closes nothing.
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := command.Start(); err != nil {
		return nil, fmt.Errorf("JUDGED_PROGRAM: %w", err)
	}
	e := &Etcd{clientURL: c.AdvertiseClientUrls[0].String(), process: command.Process, ended: make(chan struct{})}
	e.Server = e
	go func() {
		_ = command.Wait()
		close(e.ended)
	}()
	for deadline := time.After(time.Minute); !e.isHealthy(); {
		select {
		case <-time.After(20 * time.Millisecond):
		case <-e.ended:
			return nil, fmt.Errorf("%s: %s", command, command.ProcessState)
		case <-deadline:
			e.Close()
			return nil, fmt.Errorf("%s: not healthy within a minute", command)
		}
	}
	return e, nil
}

func (e *Etcd) isHealthy() bool {
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get(e.clientURL + "/health")
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// Close kills the process.
func (e *Etcd) Close() {
	_ = e.process.Kill()
	<-e.ended
}

func (e *Etcd) Stop()                        { e.Close() }
func (e *Etcd) Cluster() *Etcd               { return e }
func (e *Etcd) ClientURLs() []string         { return []string{e.clientURL} }
func (e *Etcd) ReadyNotify() <-chan struct{} { return closed[struct{}]() }
func (e *Etcd) Err() <-chan error            { return closed[error]() }

func closed[T any]() <-chan T {
	channel := make(chan T)
	close(channel)
	return channel
}
